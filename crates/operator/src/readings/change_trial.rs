//! Finds the pods that differ from the one with which their member has last served (safety 43).

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::interpret::member_container;
use crate::names::{DIGEST_ANNOTATION, SERVED_WITH_ANNOTATION};
use crate::readings::RawObservation;
use crate::resource::status::NodePlace;

/// What a pod was made from, and the ID of its image, because a tag can move. `None` until the
/// kubelet has reported that ID.
pub(crate) fn setup_of(pod: &Pod) -> Option<String> {
    let member = member_container(pod).filter(|container| !container.image_id.is_empty())?;
    let image = member.image_id.rsplit('@').next()?;
    Some(format!("{} {image}", pod.annotations().get(DIGEST_ANNOTATION)?))
}

pub(crate) fn served_with<'a>(place: &NodePlace, raw: &'a RawObservation) -> Option<&'a String> {
    raw.claims.get(place.volume.as_ref()?)?.annotations().get(SERVED_WITH_ANNOTATION)
}

/// Whether the pod of a place differs from the one with which its volume has last served.
pub(crate) fn is_on_trial(place: &NodePlace, raw: &RawObservation) -> bool {
    let present = raw.pods.get(&place.pod).and_then(setup_of);
    present.zip(served_with(place, raw)).is_some_and(|(present, served)| present != *served)
}
