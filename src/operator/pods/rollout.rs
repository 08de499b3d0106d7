//! The pods' part in a change of the image or the settings: what is recorded of it, what pods are made
//! from after a rollback, and how many clusters get a new image of Quorate at once (safety 49).

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use quorate_cluster::rollout::{Program, Setup};
use quorate_cluster::spec::{ClusterSpec, Engine, PodTemplateSpec, ResourcesSpec, StandbySpec};
use quorate_cluster::standby::StandbyRecord;
use quorate_cluster::{NodeName, ObservedNode, Timestamp, Wanted};
use quorate_plan::{Step, WaitReason};
use quorate_reconcile::rollout::RolloutReadings;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::raw_observation::RawObservation;
use super::turn::TurnPlan;
use super::{ClusterObject, PodExecutor, interpret};

/// How long a cluster may hold up others, besides the time of its canary.
const MAX_SLOT_MS: u64 = 15 * 60 * 1000;

/// The fields of the spec, other than image and settings, whose change restarts the pods.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodFields {
    resources: Option<ResourcesSpec>,
    pod_template: PodTemplateSpec,
}

/// What pods are made from after a rollback.
pub(super) struct Fallback {
    pub(super) setup: Setup,
    pub(super) spec: ClusterSpec,
    pub(super) node_image: String,
}

/// What is kept of a change between turns.
pub(super) struct PodRollout {
    pub(super) fallback: Option<Box<Fallback>>,
    /// One permit for each cluster that may get the operator's image at a time.
    slots: Arc<Semaphore>,
    slot: Option<(OwnedSemaphorePermit, Timestamp)>,
}

impl PodRollout {
    pub(super) fn new(slots: Arc<Semaphore>) -> PodRollout {
        PodRollout { fallback: None, slots, slot: None }
    }
}

impl ClusterObject {
    /// Set while the cluster is a standby, also after `spec.standby` was removed.
    pub(super) fn standby_record(&self) -> Option<&StandbyRecord> {
        self.status.as_ref()?.rollout.as_ref()?.standby.as_ref()
    }

    /// The `spec.standby` that pods are made from.
    pub(super) fn standby_in_force(&self) -> Option<StandbySpec> {
        let given = self.spec.standby.as_ref();
        self.standby_record().and_then(|it| it.substitute(given)).or_else(|| given.cloned())
    }
}

impl PodExecutor {
    /// The program is the members' image, and for an upstream etcd that of Quorate after a space.
    fn target_setup(&self) -> Setup {
        let spec = &self.object.spec;
        let image = spec.image.as_ref().unwrap_or(&self.node_image);
        let program = match spec.engine() {
            Engine::Embedded => image.clone(),
            Engine::Etcd => format!("{image} {}", self.node_image),
        };
        let mut pod_template = spec.pod_template.clone().unwrap_or_default();
        (pod_template.labels, pod_template.annotations) = Default::default();
        let mut file = self.object.to_cluster_file();
        file.spec.standby = self.object.standby_in_force();
        Setup {
            programs: [program].into(),
            settings: file.options().settings(),
            pod: json!(PodFields { resources: spec.resources.clone(), pod_template }).to_string(),
        }
    }

    /// What takes the place of a change that was rolled back.
    pub(super) fn find_fallback(&self) -> Option<Box<Fallback>> {
        let restarted_at = self.object.spec.rollout_policy().restarted_at;
        let record = self.status().rollout.as_ref()?;
        let setup = record.fallback(&self.target_setup(), restarted_at.as_deref())?.clone();
        let PodFields { resources, pod_template } = serde_json::from_str(&setup.pod).ok()?;
        let mut spec = self.object.spec.clone();
        let PodTemplateSpec { labels, annotations, .. } =
            spec.pod_template.take().unwrap_or_default();
        let program = setup.programs.first()?;
        let node_image = if spec.image.is_some() { &self.node_image } else { program };
        let (image, node_image) = program.split_once(' ').unwrap_or((program, node_image));
        (spec.image, spec.resources) = (Some(image.to_owned()), resources);
        spec.pod_template = Some(PodTemplateSpec { labels, annotations, ..pod_template });
        Some(Box::new(Fallback { node_image: node_image.to_owned(), setup, spec }))
    }

    pub(super) fn read_rollout(
        &self,
        wanted: &Wanted,
        nodes: &BTreeMap<NodeName, ObservedNode>,
        raw: &RawObservation,
    ) -> RolloutReadings {
        let mut readings = RolloutReadings {
            record: self.status().rollout.clone().unwrap_or_default(),
            target: self.target_setup(),
            backup: self.backup.report.as_ref().map(|it| it.status.clone()),
            ..RolloutReadings::default()
        };
        // One operator would wait for its canary, and the other call the cluster ready, in turn.
        if self.problems.other_operator.is_some() && nodes.values().all(|it| !it.outdated) {
            return readings;
        }
        // Nodes of 0.1, which report no volume, cannot read a store that a later release has opened.
        let has_first_store_format = self.object.spec.engine() == Engine::Embedded
            && raw
                .statuses
                .keys()
                .filter_map(|it| raw.reports.get(it))
                .any(|it| it.volume.is_none());
        let refusal = self.problems.lasting_failure.as_ref().filter(|it| it.0 == "Refused");
        for (name, node) in nodes {
            let Some(place) = self.place(name) else { continue };
            // Such a pod is left as it is, for example because of `OnDelete`.
            if !node.outdated && self.is_pod_outdated(wanted, name, place, raw) {
                continue;
            }
            let pod = raw.pods.get(&place.pod);
            let is_unstarted = pod.is_none_or(interpret::lacks_image);
            let program = Program {
                id: readings.target.programs.first().cloned().unwrap_or_default(),
                is_reversible: is_unstarted || !has_first_store_format,
                is_unstarted,
                is_rolled_back: false,
            };
            readings.programs.insert(name.clone(), program);
            let fault =
                pod.map_or_else(|| refusal.map(|it| it.1.clone()), interpret::sidecar_failure);
            if pod.is_some_and(|it| interpret::unready_sidecars(it).next().is_some()) {
                readings.unready.insert(name.clone());
            }
            let fault = fault.or_else(|| self.find_unschedulable_only_member(wanted, pod?, raw));
            readings.faults.extend(fault.map(|it| (name.clone(), it)));
            let has_former_image =
                pod.and_then(|it| self.operators_image(it)).is_some_and(|it| it != self.node_image);
            readings.is_queued |=
                has_former_image && self.rollout.slot.is_none() && self.rollout.fallback.is_none();
        }
        readings
    }

    /// Why the only member has found no machine within the time of a canary. Its clients wait
    /// meanwhile, so it does not get the remediation delay, in which an autoscaler may add one.
    fn find_unschedulable_only_member(
        &self,
        wanted: &Wanted,
        pod: &Pod,
        raw: &RawObservation,
    ) -> Option<String> {
        let is_down = self.status().voting_members == 1 && raw.members.known().is_none();
        let is_preempting = pod.status.as_ref()?.nominated_node_name.is_some();
        let is_overdue = interpret::age_ms(pod, raw.now) >= wanted.rollout.canary_seconds * 1000;
        let why = interpret::scheduling_failure(pod)?;
        (is_down && is_overdue && !is_preempting).then(|| format!("its pod has no machine ({why})"))
    }

    /// Takes or returns this cluster's slot for an upgrade. Returns whether it has just got one.
    pub(super) fn update_upgrade_slot(
        &mut self,
        TurnPlan { wanted, seen, step, .. }: TurnPlan<'_>,
    ) -> bool {
        let (rollout, limit) =
            (&mut self.rollout, MAX_SLOT_MS + wanted.rollout.canary_seconds * 1000);
        let is_at_rest =
            matches!(step, Step::Done | Step::Blocked { .. }) && seen.rollout.canaries.is_empty();
        if self.object.spec.is_paused() || is_at_rest {
            rollout.slot = None;
        } else if let Step::Wait { what: WaitReason::OtherClusters, .. } = step {
            rollout.slot =
                Arc::clone(&rollout.slots).try_acquire_owned().ok().map(|it| (it, seen.now));
            return rollout.slot.is_some();
        }
        rollout.slot.take_if(|(_, since)| seen.now.since(*since) > limit);
        false
    }
}
