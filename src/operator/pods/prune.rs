//! Deletes volume claims that no node uses, if they are empty or have the data of a removed member
//! of this cluster. All others are kept and reported (safety 13).
//!
//! The label of the cluster and the annotation `set-aside-at` prove nothing: a restored claim has
//! the first, and earlier releases put the second on every unused claim.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use quorate_cluster::{FoundingId, MemberList};
use serde_json::json;

use super::founding::was_never_bound;
use super::interpret::{volume_data_owner, volume_deleted_at};
use super::naming::{
    CLUSTER_LABEL, FOUNDING_ID_ANNOTATION, PLACE_ANNOTATION, SET_ASIDE_AT_ANNOTATION, TRIAL_LABEL,
};
use super::quota::{UNIT, fits_quota};
use super::raw_observation::{RawObservation, node_of};
use super::recovery::is_kept_by_recovery;
use super::status::ClusterStatus;
use super::volumes::requested_bytes;
use super::{PodExecutor, PodsError};

/// What a claim holds that no node uses.
#[derive(Debug, PartialEq, Eq)]
enum Content {
    /// No member has ever written to it.
    Empty,
    /// The data of a removed member of this cluster.
    RemovedMember,
    /// Data that a recovery has left, which may have writes that exist nowhere else.
    BeforeRecovery,
    /// Any other data. The text says what it is.
    Foreign(String),
}

impl ClusterStatus {
    /// Whether `deletionPolicy: Delete` covers a claim: it is empty, or belongs to this cluster or
    /// to the one that the last recovery has ended.
    pub fn owns_volume(&self, claim: &PersistentVolumeClaim) -> bool {
        let is_own = self.founding.as_ref().is_some_and(|it| match volume_data_owner(claim) {
            Some(owner) => {
                owner.is_of_cluster(it.cluster.unwrap_or_else(|| it.cluster_id()), Some(it.id))
            }
            None => founding_of(claim) == Some(it.id),
        });
        is_own || self.uses_volume(claim) || self.is_blank(claim) || self.is_of_predecessor(claim)
    }

    fn uses_volume(&self, claim: &PersistentVolumeClaim) -> bool {
        let name = &claim.metadata.name;
        self.places.values().any(|place| {
            place.volume == *name || place.successor.as_ref().is_some_and(|it| it.volume == *name)
        })
    }

    fn is_of_predecessor(&self, claim: &PersistentVolumeClaim) -> bool {
        self.recovery.as_ref().is_some_and(|it| match volume_data_owner(claim) {
            Some(owner) => owner.cluster == it.former_cluster,
            None => founding_of(claim) == Some(it.former_founding),
        })
    }

    /// Whether the operator has made this claim, and no member has written to it.
    fn is_blank(&self, claim: &PersistentVolumeClaim) -> bool {
        let Some(founding) = founding_of(claim) else { return false };
        // A claim that is being restored has no volume until a pod needs it.
        let has_source = claim.spec.as_ref().is_some_and(|it| {
            it.data_source.is_some() || it.data_source_ref.is_some() || it.selector.is_some()
        });
        let was_only_tried = claim.labels().contains_key(TRIAL_LABEL)
            && self.founding.as_ref().is_some_and(|it| it.id == founding);
        volume_data_owner(claim).is_none()
            && !has_source
            && (was_never_bound(claim) || was_only_tried || self.given_up == Some(founding))
    }

    fn content_of(&self, claim: &PersistentVolumeClaim, list: &MemberList) -> Content {
        if self.is_blank(claim) {
            return Content::Empty;
        }
        if is_kept_by_recovery(claim) || self.is_of_predecessor(claim) {
            return Content::BeforeRecovery;
        }
        let founding = self.founding.as_ref().map(|it| it.id);
        if let Some(owner) = volume_data_owner(claim) {
            let reason = owner.reason_to_keep(list, founding);
            return reason.map_or(Content::RemovedMember, Content::Foreign);
        }
        // A learner can be removed before it has reported whose data it has.
        let pod = claim.annotations().get(PLACE_ANNOTATION);
        let is_given_up = pod.is_some_and(|pod| self.places.values().all(|it| it.pod != *pod));
        if is_given_up && founding.is_some() && founding_of(claim) == founding {
            return Content::RemovedMember;
        }
        Content::Foreign("data of an unknown member".to_owned())
    }
}

fn founding_of(claim: &PersistentVolumeClaim) -> Option<FoundingId> {
    claim.annotations().get(FOUNDING_ID_ANNOTATION)?.parse().ok()
}

fn set_aside_at(claim: &PersistentVolumeClaim) -> Option<u64> {
    claim.annotations().get(SET_ASIDE_AT_ANNOTATION)?.parse().ok()
}

impl PodExecutor {
    /// The claims that no node uses, in the order in which they were set aside. None are returned
    /// without a quorum, because only a quorum can say that a member was removed.
    fn unused_volumes<'a>(
        &self,
        raw: &'a RawObservation,
    ) -> Vec<(&'a PersistentVolumeClaim, Content)> {
        let (status, Some(list)) = (self.status(), raw.members.known()) else { return Vec::new() };
        let unused = raw.claims.values().filter(|it| {
            node_of(*it).is_some() && !status.uses_volume(it) && volume_deleted_at(it).is_none()
        });
        let mut unused: Vec<_> = unused.map(|it| (it, status.content_of(it, list))).collect();
        unused
            .sort_by_key(|(it, _)| (set_aside_at(it).unwrap_or(u64::MAX), it.creation_timestamp()));
        unused
    }

    /// Names the claims with data that this cluster has not left, and says how to use them.
    pub(super) fn describe_foreign_volumes(&self, raw: &RawObservation) -> Option<String> {
        let mut names = BTreeMap::<_, Vec<_>>::new();
        for (claim, content) in self.unused_volumes(raw) {
            if let Content::Foreign(what) = content {
                names.entry(what).or_default().push(claim.name_any());
            }
        }
        let found: Vec<_> =
            names.iter().map(|(what, names)| format!("{} ({what})", names.join(", "))).collect();
        (!found.is_empty()).then(|| {
            format!(
                "these claims are kept and not used: {}; to start from them, delete the \
                 EtcdCluster under deletionPolicy Retain, remove the label {CLUSTER_LABEL} from \
                 all other claims and the annotation {SET_ASIDE_AT_ANNOTATION} from these, and \
                 create it again; otherwise delete them, or remove that label from them",
                found.join("; ")
            )
        })
    }

    /// Deletes empty claims, and those of removed members except for the newest of each node.
    pub(super) async fn prune_volumes(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        let keep = self.object.spec.remediation.as_ref().and_then(|r| r.keep_aside).unwrap_or(1);
        let mut counts = BTreeMap::<_, u64>::new();
        for (claim, content) in self.unused_volumes(raw).into_iter().rev() {
            match content {
                Content::Empty => self.delete_volume(claim).await?,
                Content::RemovedMember => {
                    let count = counts.entry(node_of(claim)).or_default();
                    *count += 1;
                    if *count > keep.max(1) {
                        self.delete_volume(claim).await?;
                    } else if set_aside_at(claim).is_none() {
                        // The newest claim must sort last even if an older one's time is in the future.
                        let last = raw.claims.values().filter_map(set_aside_at).max();
                        let at = raw.now.0.max(last.map_or(0, |it| it.saturating_add(1)));
                        let now = json!({SET_ASIDE_AT_ANNOTATION: at.to_string()});
                        self.annotate_volume(claim, now).await?;
                    }
                }
                Content::BeforeRecovery | Content::Foreign(_) => {}
            }
        }
        Ok(())
    }

    /// Creates a claim unless it exists. If a quota refuses it, and deleting prunable claims can
    /// make enough room, one of them is deleted for the next attempt: an empty one, or the oldest.
    pub(super) async fn create_volume(
        &mut self,
        claim: &PersistentVolumeClaim,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let Err(error) = self.create_if_absent(claim, "create a volume").await else {
            return Ok(());
        };
        let mut spare = self.unused_volumes(raw);
        spare.retain(|(_, it)| matches!(it, Content::Empty | Content::RemovedMember));
        spare.sort_by_key(|(_, it)| *it != Content::Empty);
        let bytes = spare.iter().filter_map(|(it, _)| requested_bytes(it)).sum();
        let helps = error.rejection_message().and_then(|it| makes_room(it, spare.len(), bytes));
        if let Some((first, _)) = spare.first().filter(|_| helps == Some(true))
            && self.is_cluster_object_current().await?
        {
            tracing::warn!(volume = first.name_any(), "deleted, because a quota leaves no room");
            self.delete_volume(first).await?;
        }
        Err(error)
    }

    async fn delete_volume(&mut self, claim: &PersistentVolumeClaim) -> Result<(), PodsError> {
        self.delete(claim, "delete an unused volume").await
    }
}

/// Whether a refused claim would fit if so many claims with so many bytes were deleted; `None` if
/// the refusal is not a quota's.
fn makes_room(refusal: &str, claims: usize, bytes: u128) -> Option<bool> {
    fits_quota(refusal, |it| {
        UNIT * if it.ends_with("requests.storage") { bytes } else { claims as u128 }
    })
}

#[cfg(test)]
mod tests {
    use quorate_cluster::{ClusterId, Member, MemberId, Role};
    use serde_json::{Value, from_value};

    use super::*;

    fn claim(ids: [&str; 3], spec: &Value) -> PersistentVolumeClaim {
        let annotations = json!({
            "quorate.dev/cluster-id": ids[0], "quorate.dev/member-id": ids[1],
            FOUNDING_ID_ANNOTATION: ids[2], PLACE_ANNOTATION: "c-0-bcdfg", SET_ASIDE_AT_ANNOTATION: "1",
        });
        from_value(json!({"metadata": {"name": "x", "annotations": annotations}, "spec": spec}))
            .unwrap()
    }

    #[test]
    fn only_empty_claims_and_those_of_removed_members_are_pruned() {
        let founding =
            json!({"id": "f1", "token": "c", "nodes": {}, "started": [], "cluster": "c1"});
        let status: ClusterStatus = from_value(json!({"founding": founding})).unwrap();
        let member = Member {
            id: MemberId(1),
            name: "c-0".to_owned(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            role: Role::Voter,
        };
        let list = MemberList { cluster: ClusterId(0xc1), members: vec![member], leader: None };
        let (bound, unbound) = (json!({"volumeName": "pv"}), json!({}));
        let restoring = json!({"dataSource": {"kind": "VolumeSnapshot", "name": "s"}});
        for (ids, spec, expected, is_owned) in [
            (["c1", "2", "f1"], &bound, "RemovedMember", true),
            (["", "", "f1"], &bound, "RemovedMember", true),
            (["", "", "f2"], &unbound, "Empty", true),
            (["c1", "1", "f1"], &bound, "has not been removed", true),
            (["c2", "2", "f2"], &bound, "another cluster", false),
            (["c2", "2", "f2"], &unbound, "another cluster", false),
            (["c1", "2", "f2"], &bound, "another bootstrap", false),
            (["", "", "f2"], &restoring, "unknown member", false),
            (["", "", ""], &bound, "unknown member", false),
        ] {
            let claim = claim(ids, spec);
            let content = format!("{:?}", status.content_of(&claim, &list));
            assert!(content.contains(expected), "{ids:?} {spec}: {content}");
            assert_eq!(status.owns_volume(&claim), is_owned, "{ids:?} {spec}");
        }
    }

    #[test]
    fn nothing_is_deleted_for_a_claim_that_would_still_exceed_the_quota() {
        let refusal = |size: &str| {
            format!(
                "exceeded quota: q, requested: persistentvolumeclaims=1,requests.storage={size}, \
                 used: persistentvolumeclaims=4,requests.storage=4Gi, \
                 limited: persistentvolumeclaims=4,requests.storage=5Gi"
            )
        };
        assert_eq!(makes_room(&refusal("2Gi"), 1, 1 << 30), Some(true));
        assert_eq!(makes_room(&refusal("2Ti"), 1, 1 << 30), Some(false));
        assert_eq!(makes_room("the label team is required", 1, 1 << 30), None);
    }
}
