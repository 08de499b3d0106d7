//! Follows the founding of a cluster, and decides when a founding has failed and can be given up. A
//! founding is the recorded decision to create a cluster with certain nodes. They wait for each
//! other at the founding barrier before any of them starts its engine.
//!
//! A volume cannot be looked into while its node does not run. A founding node that has ended may
//! therefore have agreed to the founding, and the others may have founded the cluster with it. But
//! no node leaves the founding barrier before all of them are there. So if one node has never run
//! and never will, the founding has failed: none of its volumes holds data, and they can be deleted
//! together with the record of the founding.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::ListParams;
use quorate_cluster::spec::{SpecError, Storage, quantity_bytes};
use quorate_cluster::{Founding, FoundingId, NodeName, NodePhase, Process, Timestamp};
use quorate_io::clock::Clock;
use quorate_plan::StuckFounding;
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;

use super::naming::{FIRST_START_ANNOTATION, SET_ASIDE_AT_ANNOTATION};
use super::observe::is_termination_overdue;
use super::raw_observation::RawObservation;
use super::status::NodePlace;
use super::turn::TurnPlan;
use super::{PodExecutor, PodsError, interpret, raw_observation, state_pages};

/// The stages that a founding node reaches one after the other. Only the first time counts as
/// progress: a restarted container or the data that a node reads from its peers does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FoundingStage {
    /// The founding is recorded.
    Decided,
    /// The claim of the node has a volume, or is getting one.
    Bound,
    /// The pod has a machine.
    Scheduled,
    /// The container was started.
    Started,
    /// The node has reported that it waits at the founding barrier, or got further.
    Reported,
}

impl FoundingStage {
    fn of(
        claim: Option<&PersistentVolumeClaim>,
        pod: Option<&Pod>,
        phase: Option<NodePhase>,
    ) -> FoundingStage {
        let main = pod.and_then(interpret::member_container);
        if phase.is_some_and(|phase| phase != NodePhase::Preparing) {
            FoundingStage::Reported
        } else if main.is_some_and(|it| it.started == Some(true) || it.restart_count > 0) {
            FoundingStage::Started
        } else if pod.is_some_and(is_scheduled) {
            FoundingStage::Scheduled
        } else if claim.is_some_and(|claim| !was_never_bound(claim)) {
            FoundingStage::Bound
        } else {
            FoundingStage::Decided
        }
    }
}

/// Whether a claim has never had a volume. Only this proves that it holds no data; a missing
/// annotation does not.
pub(super) fn was_never_bound(claim: &PersistentVolumeClaim) -> bool {
    let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
    let volume = claim.spec.as_ref().and_then(|it| it.volume_name.as_deref());
    volume.unwrap_or_default().is_empty() && matches!(phase, None | Some("Pending"))
}

fn is_scheduled(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|it| it.node_name.is_some())
}

/// Whether the node of a place has never run: its claim has never had a volume, or its first pod
/// was never scheduled.
fn has_never_run(place: &NodePlace, raw: &RawObservation) -> bool {
    let claim = place.volume.as_ref().and_then(|volume| raw.claims.get(volume));
    let is_first = |pod: &Pod| {
        let annotations = pod.metadata.annotations.as_ref();
        annotations.is_some_and(|it| it.contains_key(FIRST_START_ANNOTATION)) && !is_scheduled(pod)
    };
    claim.is_some_and(was_never_bound) || raw.pods.get(&place.pod).is_some_and(is_first)
}

/// Whether a founding that is recorded on volume claims has never happened, because one of its
/// nodes has never had a volume.
pub(super) fn was_never_started(founding: &Founding, raw: &RawObservation) -> bool {
    let is_of_founder =
        |name: &String| founding.nodes.values().any(|url| url.contains(&format!("//{name}.")));
    let mut claims = raw.claims.iter();
    founding.cluster.is_none()
        && claims.any(|(name, it)| is_of_founder(name) && was_never_bound(it))
}

impl PodExecutor {
    /// Why no new cluster may be founded: pods or data of an earlier one are still there. `None` if
    /// there are none.
    pub(super) async fn reason_against_founding(&self) -> Result<Option<String>, PodsError> {
        let all_of_cluster = ListParams::default().labels(&self.names.label_selector());
        let pods = self.list_owned::<Pod>(&self.names.label_selector(), "list pods").await?;
        // A person who asks for a recovery gives up the data and the machines that are lost.
        let (is_recovering, now) = (self.status().is_recovering(), Clock.now());
        let is_given_up = |pod: &Pod| is_recovering && is_termination_overdue(pod, now);
        if let Some(pod) = pods.iter().find(|pod| !is_given_up(pod)) {
            let name = pod.metadata.name.clone().unwrap_or_default();
            return Ok(Some(format!("the pod {name} is still there")));
        }
        let claims = self.api::<PersistentVolumeClaim>().list(&all_of_cluster).await;
        let claims = claims.map_err(PodsError::api_error("list volumes"))?;
        let with_data = claims.items.iter().find(|claim| {
            let is_set_aside = claim.annotations().contains_key(SET_ASIDE_AT_ANNOTATION);
            interpret::volume_data_owner(claim).is_some() && !(is_recovering && is_set_aside)
        });
        Ok(with_data.map(|claim| {
            format!("the volume {} holds data", claim.metadata.name.clone().unwrap_or_default())
        }))
    }

    /// Whether the recorded founding has been given up and there is no new one yet.
    pub(super) fn is_founding_given_up(&self) -> bool {
        let status = self.status();
        let founding = status.founding.as_ref().filter(|it| it.cluster.is_none());
        founding.is_some_and(|it| status.given_up == Some(it.id))
    }

    /// Refuses volumes with data that was copied from another namespace or from a cluster of
    /// another name. The members in it know the addresses of their peers, and would join the other
    /// cluster.
    pub(super) fn check_volume_origin(&self, founding: &Founding) -> Result<(), SpecError> {
        let (peers, here) = (self.names.peer_service(), &self.names.namespace);
        let of = |url: &String| -> Option<(String, String)> {
            let mut parts = url.split('.').skip(1);
            Some((parts.next()?.to_owned(), parts.next()?.to_owned()))
        };
        let hosts: Vec<_> = founding.nodes.values().filter_map(of).collect();
        let Some((service, namespace)) = hosts.first() else { return Ok(()) };
        if hosts.iter().any(|(service, namespace)| *service == peers && namespace == here) {
            return Ok(());
        }
        let cluster = service.strip_suffix("-peers").unwrap_or(service);
        let name = &self.names.cluster;
        Err(SpecError {
            file: String::new(),
            line: None,
            path: "metadata".to_owned(),
            what: format!(
                "the volumes here hold data of the cluster {cluster} in the namespace {namespace}: \
                 members that start from copies would speak to the members there"
            ),
            fix: format!(
                "to have that data here, restore a snapshot into a new cluster; for an empty one, \
                 choose another name, or delete the copies: kubectl delete pvc -n {here} -l \
                 quorate.dev/cluster={name}"
            ),
        })
    }

    /// Records the stage that a founding node has reached, and returns when it reached that stage;
    /// `None` once the cluster is founded.
    pub(super) fn record_founding_stage(
        &mut self,
        node: &NodeName,
        place: &NodePlace,
        raw: &RawObservation,
    ) -> Option<Timestamp> {
        let founding = self.status().founding.as_ref()?;
        if founding.cluster.is_some() || !founding.started.contains(node) {
            self.times.founding_stages.remove(&place.pod);
            return None;
        }
        let claim = place.volume.as_ref().and_then(|volume| raw.claims.get(volume));
        let phase = raw.reports.get(node).map(|report| report.phase);
        let stage = FoundingStage::of(claim, raw.pods.get(&place.pod), phase);
        let reached =
            self.times.founding_stages.entry(place.pod.clone()).or_insert((stage, raw.steady_now));
        if stage > reached.0 {
            *reached = (stage, raw.steady_now);
        }
        Some(reached.1)
    }

    /// Names the storage class from which a volume is awaited, as an addition to the reason why a
    /// pod waits. Kubernetes only reports that the pod has no volume, even if there is no such
    /// class.
    pub(super) fn describe_awaited_storage_class(
        &self,
        node: &NodeName,
        raw: &RawObservation,
    ) -> Option<String> {
        let volume = self.status().places.get(node).and_then(|place| place.volume.as_ref());
        let claim = volume.and_then(|volume| raw.claims.get(volume));
        let class = claim.filter(|claim| was_never_bound(claim)).and_then(|claim| {
            let spec = claim.spec.as_ref()?;
            spec.storage_class_name.as_deref()
        });
        class.map(|it| format!(" (its volume: none yet of the class {it})"))
    }

    /// Whether a claim that has no volume yet differs from what the spec asks for now. A claim that
    /// has a volume never counts as different.
    pub(super) fn is_claim_outdated(&self, place: &NodePlace, raw: &RawObservation) -> bool {
        let Storage::Volume(wanted) = self.object.spec.storage() else {
            return place.volume.is_some();
        };
        let Some(claim) = place.volume.as_ref().and_then(|volume| raw.claims.get(volume)) else {
            return place.volume.is_none();
        };
        let Some(spec) = claim.spec.as_ref().filter(|_| was_never_bound(claim)) else {
            return false;
        };
        let has = spec.resources.as_ref().and_then(|it| it.requests.as_ref()?.get("storage"));
        let is_other_size =
            has.is_some_and(|it| quantity_bytes(&it.0) != quantity_bytes(&wanted.size));
        let modes: Vec<_> = wanted.access_modes.iter().map(ToString::to_string).collect();
        // Kubernetes fills in the default class, so a spec without a class fits any.
        wanted.storage_class_name.is_some() && wanted.storage_class_name != spec.storage_class_name
            || is_other_size
            || spec.access_modes.as_ref().is_some_and(|it| *it != modes)
    }

    /// Stops a founding node that waits at the founding barrier. If another node has never run, the
    /// founding is given up: first the pod of that node is deleted, on the condition that it still
    /// was not scheduled, because without it the others can never leave the barrier. Otherwise the
    /// pod is deleted only to be created again, after a change of the spec or a long wait.
    pub(super) async fn stop_founding_node(
        &mut self,
        TurnPlan { wanted, seen, .. }: TurnPlan<'_>,
        node: &NodeName,
        pod: &Pod,
    ) -> Result<Outcome, PodsError> {
        let founding = self.status().founding.clone().filter(|it| it.cluster.is_none());
        let Some(founding) = founding.filter(|_| !self.is_founding_given_up()) else {
            return self.delete_pod(pod).await.map(|()| Outcome::Done);
        };
        let (raw, places) = (self.read_raw_observation().await?, self.status().places.clone());
        let is_old = pod.metadata.creation_timestamp.as_ref().is_none_or(|at| {
            let limit = wanted.remediation.unhealthy_seconds.saturating_mul(1000);
            raw.now.since(interpret::to_timestamp(&at.0)) >= limit
        });
        let is_due = is_old || seen.nodes.get(node).is_some_and(|it| it.outdated);
        let is_idle = |node: &NodeName| places.get(node).is_some_and(|it| has_never_run(it, &raw));
        let idle = match StuckFounding::judge(&founding, is_idle, is_due) {
            StuckFounding::GiveUp(idle) => idle.and_then(|it| raw.pods.get(&places.get(it)?.pod)),
            StuckFounding::Restart => return self.delete_pod(pod).await.map(|()| Outcome::Done),
            StuckFounding::Wait => {
                return Ok(not_now(format!(
                    "{node} waits for the others, which may have finished the bootstrap"
                )));
            }
        };
        if let Some(pod) = idle
            && !self.delete_pod_if_unchanged(pod).await?
        {
            return Ok(not_now(format!("{} has found a machine", pod.name_any())));
        }
        self.give_up_founding(founding.id).await
    }

    /// Records that a founding has failed. Its pods and the objects that were created for it are
    /// deleted after that.
    pub(super) async fn give_up_founding(
        &mut self,
        founding: FoundingId,
    ) -> Result<Outcome, PodsError> {
        let mut status = self.status().clone();
        status.given_up = Some(founding);
        Ok(self.write_status(status).await?.unwrap_or(Outcome::Done))
    }
}

/// The refusal to stop a founding node whose engine runs, or may run; `None` if the node can be
/// stopped.
pub(super) async fn refusal_to_stop_founding_node(
    node: &NodeName,
    pod: &Pod,
    now: Timestamp,
) -> Option<Outcome> {
    let report = match raw_observation::pod_address(pod) {
        Some(address) => state_pages::read_report(&address).await,
        None => None,
    };
    match interpret::pod_state(Some(pod), report.as_ref(), None, now).process {
        // A node that runs and does not answer may have left the founding barrier.
        Process::Running { .. } => Some(not_now(format!("{node} may have left the barrier"))),
        Process::Stopped | Process::Preparing | Process::Unknown(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_cluster::{ClusterId, ReadResult};
    use serde_json::{Value, json};

    use super::*;

    fn claim(volume: &Value, phase: &str) -> PersistentVolumeClaim {
        let made = json!({"spec": {"volumeName": volume}, "status": {"phase": phase}});
        serde_json::from_value(made).expect("a claim")
    }

    fn pod(annotations: &Value, machine: &Value) -> Pod {
        let made = json!({"metadata": {"annotations": annotations}, "spec": {
            "nodeName": machine, "containers": [],
        }});
        serde_json::from_value(made).expect("a pod")
    }

    fn observation_with(
        claims: &[(&str, PersistentVolumeClaim)],
        pods: &[(&str, Pod)],
    ) -> RawObservation {
        let named = |(name, it): &(&str, PersistentVolumeClaim)| ((*name).to_owned(), it.clone());
        let named_pod = |(name, it): &(&str, Pod)| ((*name).to_owned(), it.clone());
        RawObservation {
            now: Timestamp(0),
            steady_now: Timestamp(0),
            pods: pods.iter().map(named_pod).collect(),
            claims: claims.iter().map(named).collect(),
            unreachable_volumes: BTreeSet::new(),
            reports: BTreeMap::new(),
            pod_states: BTreeMap::new(),
            state_pages: None,
            client_urls: BTreeMap::new(),
            statuses: BTreeMap::new(),
            endpoints: Vec::new(),
            dwell_exempt: BTreeSet::new(),
            members: ReadResult::Unknown("nobody answers".to_owned()),
        }
    }

    #[test]
    fn only_an_unbound_claim_or_an_unscheduled_first_pod_proves_that_a_node_never_ran() {
        let place = NodePlace {
            pod: "c-0-bcdfg".to_owned(),
            volume: Some("c-0-bcdfg".to_owned()),
            ..NodePlace::default()
        };
        // The state of the claim and of the pod; for the pod, whether it is the first one of its
        // node and whether it was scheduled.
        for (what, volume, phase, its_pod, is_proof) in [
            ("no volume yet", json!(null), "Pending", None, true),
            ("a volume that is being bound", json!("pv-1"), "Pending", None, false),
            ("a lost volume", json!("pv-1"), "Lost", None, false),
            ("a first pod", json!("pv-1"), "Bound", Some((true, false)), true),
            ("a first pod that runs", json!("pv-1"), "Bound", Some((true, true)), false),
            ("a later pod", json!("pv-1"), "Bound", Some((false, false)), false),
        ] {
            let made = its_pod.map(|(is_first, has_machine)| {
                let annotations =
                    if is_first { json!({FIRST_START_ANNOTATION: "true"}) } else { json!({}) };
                pod(&annotations, &if has_machine { json!("node-1") } else { json!(null) })
            });
            let pods: Vec<_> = made.map(|it| ("c-0-bcdfg", it)).into_iter().collect();
            let raw = observation_with(&[("c-0-bcdfg", claim(&volume, phase))], &pods);
            assert_eq!(has_never_run(&place, &raw), is_proof, "{what}");
        }
        assert!(
            !has_never_run(&place, &observation_with(&[], &[])),
            "that nothing is there proves nothing"
        );
    }

    #[test]
    fn a_founding_was_never_started_if_one_of_its_nodes_has_no_volume() {
        let url = |node: &str| format!("http://{node}.c-peers.databases.svc:2380");
        let nodes = ["c-0-bcdfg", "c-1-bcdfg"].map(|it| (NodeName::from(&it[..3]), url(it)));
        let founding = |cluster| Founding {
            id: FoundingId(1),
            token: "c".to_owned(),
            nodes: nodes.clone().into(),
            started: BTreeSet::new(),
            cluster,
        };
        let bound = || claim(&json!("pv-1"), "Bound");
        let with = |name| {
            observation_with(&[("c-0-bcdfg", bound()), (name, claim(&json!(null), "Pending"))], &[])
        };
        assert!(was_never_started(&founding(None), &with("c-1-bcdfg")));
        assert!(
            !was_never_started(&founding(Some(ClusterId(1))), &with("c-1-bcdfg")),
            "it was bootstrapped"
        );
        // This is the claim of a member that was to join later.
        assert!(!was_never_started(&founding(None), &with("c-2-ghjkl")));
    }
}
