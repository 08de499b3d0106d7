//! Records on each volume claim with which pod its member has last served, and finds the pods that
//! differ from that one (safety 43).

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::Observed;
use serde_json::json;

use super::interpret::member_container;
use super::naming::{DIGEST_ANNOTATION, SERVED_WITH_ANNOTATION};
use super::raw_observation::RawObservation;
use super::status::NodePlace;
use super::{PodExecutor, PodsError};

/// What a pod was made from, and the ID of its image, because a tag can move. `None` until the
/// kubelet has reported that ID.
fn setup_of(pod: &Pod) -> Option<String> {
    let member = member_container(pod).filter(|it| !it.image_id.is_empty())?;
    let image = member.image_id.rsplit('@').next()?;
    Some(format!("{} {image}", pod.annotations().get(DIGEST_ANNOTATION)?))
}

fn served_with<'a>(place: &NodePlace, raw: &'a RawObservation) -> Option<&'a String> {
    raw.claims.get(place.volume.as_ref()?)?.annotations().get(SERVED_WITH_ANNOTATION)
}

/// Whether the pod of a place differs from the one with which its volume has last served.
pub(super) fn is_on_trial(place: &NodePlace, raw: &RawObservation) -> bool {
    let present = raw.pods.get(&place.pod).and_then(setup_of);
    present.zip(served_with(place, raw)).is_some_and(|(present, served)| present != *served)
}

impl PodExecutor {
    /// Ends the trials of the members that serve. The first pod on a volume is no change, so it is
    /// recorded whether it serves or not.
    pub(super) async fn record_serving_pods(
        &mut self,
        seen: &Observed,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        for (name, place) in self.status().places.clone() {
            let volume = place.volume.as_ref().and_then(|it| raw.usable_claim(it));
            let present = raw.pods.get(&place.pod).and_then(setup_of);
            let Some((volume, present)) = volume.zip(present) else { continue };
            let serves = seen.nodes.get(&name).is_some_and(|it| it.health.has_leader());
            if served_with(&place, raw).is_none_or(|it| serves && *it != present) {
                self.annotate_volume(volume, json!({SERVED_WITH_ANNOTATION: present})).await?;
            }
        }
        Ok(())
    }
}
