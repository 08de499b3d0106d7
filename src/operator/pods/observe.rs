//! Turns what was read into the observation that the planner gets. Decides which place each node
//! has, and what its volume holds, which can be looked into only while the node runs.
//!
//! A place is the pod name and the volume of one member. A founding is the recorded decision to
//! create a cluster; its nodes wait for each other at the founding barrier, and no engine starts
//! before all of them are there.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::spec::{SpecError, Storage, UpdateStrategy};
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{
    DataOwner, Disk, Health, MemberId, NodeName, NodePhase, Observed, ObservedNode, Process,
    Timestamp, Wanted, WantedNode, founding_member_id, render,
};
use quorate_reconcile::history::Readings;

use super::interpret::{self, PodState};
use super::naming::{DIGEST_ANNOTATION, RESTARTED_AT_ANNOTATION, new_place};
use super::raw_observation::RawObservation;
use super::status::NodePlace;
use super::tls::TLS_DIR;
use super::{PodExecutor, PodsError, change_trial, housekeeping, random};

/// If a pod still exists this long after it should have been deleted, its machine does not answer.
const TERMINATION_OVERDUE_MS: u64 = 10_000;
/// If a pod has not got its container by this age, it may be waiting for something that never comes.
const CONTAINER_OVERDUE_MS: u64 = 15_000;

impl PodExecutor {
    /// Resolves the spec with the addresses that follow from the places.
    pub(super) fn resolve_spec(&self) -> Result<Wanted, SpecError> {
        let file = self.object.to_cluster_file();
        let places: BTreeMap<NodeName, WantedNode> = file
            .node_names()
            .into_iter()
            .filter_map(|node| {
                let at = self.names.member_addresses(&self.object.spec, &self.place(&node)?.pod);
                Some((node, at))
            })
            .collect();
        let mut wanted = file.resolve_on_kubernetes(&places)?.with_tls(&self.tls_stage(), TLS_DIR);
        let founding = self.status().founding.as_ref().filter(|it| it.cluster.is_none());
        let corrected = founding.and_then(|_| self.object.spec.token.clone());
        let recorded = || Some(self.status().founding.as_ref()?.spec_token().to_owned());
        wanted.token = corrected.or_else(recorded).unwrap_or_else(|| self.cluster_token());
        wanted.is_restored |= self.status().is_recovering();
        wanted.standby.tls_goal = self.tls_goal();
        wanted.follow_standby_record(self.object.standby_record());
        Ok(wanted.with_fallback(self.rollout.fallback.as_ref().map(|it| &it.setup)).into_owned())
    }

    /// The cluster token: the one that the cluster was founded with, or the one in the spec.
    /// Otherwise it contains the uid of the resource, so that no other resource of this name has
    /// the same one (safety 4).
    pub(super) fn cluster_token(&self) -> String {
        if let Some(founding) = &self.status().founding {
            return founding.token.clone();
        }
        self.object.spec.token.clone().unwrap_or_else(|| {
            let uid = self.object.metadata.uid.as_deref().unwrap_or_default();
            let short: String = uid.chars().filter(|c| *c != '-').take(8).collect();
            format!("{}-{short}", self.names.cluster)
        })
    }

    /// The URLs of the member in a place, in the present stage of TLS.
    pub(super) fn addresses_of(&self, node: &NodeName, place: &NodePlace) -> WantedNode {
        self.tls_stage()
            .addresses(node, &self.names.member_addresses(&self.object.spec, &place.pod))
    }

    /// A node's place: the one that was chosen for its new member, or the present one.
    pub(super) fn place(&self, node: &NodeName) -> Option<&NodePlace> {
        self.draft_places.get(node).or_else(|| self.status().places.get(node))
    }

    /// Chooses a place for each wanted node that has none, or whose member was removed and whose
    /// pod is gone or on a machine that does not answer. The place is not written into the status
    /// yet.
    pub(super) fn choose_places(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        let keeps_data = matches!(self.object.spec.storage(), Storage::Volume(_));
        for node in self.object.to_cluster_file().node_names() {
            let Some(place) = self.status().places.get(&node).cloned() else {
                if !self.draft_places.contains_key(&node) {
                    self.draft_places
                        .insert(node.clone(), new_place(&node, random()?, None, keeps_data));
                }
                continue;
            };
            let was_founding_given_up =
                self.is_founding_given_up() && !raw.pods.contains_key(&place.pod);
            if was_founding_given_up {
                if !self.draft_places.contains_key(&node) {
                    self.draft_places
                        .insert(node.clone(), new_place(&node, random()?, None, keeps_data));
                }
                continue;
            }
            if !self.needs_new_place(&place, raw) {
                self.draft_places.remove(&node);
                continue;
            }
            if let Some(next) = place.successor.as_ref().filter(|it| it.is_placed(raw)) {
                self.draft_places.insert(node, next.place());
                continue;
            }
            // The volume is used again if it still exists and no other pod can write to it.
            let is_gone = !raw.pods.contains_key(&place.pod);
            let volume =
                place.volume.clone().filter(|name| is_gone && raw.usable_claim(name).is_some());
            let is_stale = |draft: &NodePlace| {
                let reuses = draft.volume.as_ref().is_some_and(|v| *v != draft.pod);
                reuses != volume.is_some()
            };
            if self.draft_places.get(&node).is_none_or(is_stale) {
                self.draft_places
                    .insert(node.clone(), new_place(&node, random()?, volume, keeps_data));
            }
        }
        Ok(())
    }

    /// Whether the member that this place was made for has been removed from the cluster.
    pub(super) fn is_member_removed(&self, place: &NodePlace, raw: &RawObservation) -> bool {
        let Some(list) = raw.members.known() else { return false };
        // The member has to be known. The peer URL alone is not enough, because it may have changed
        // with the spec.
        let Some(member) = self.member_of(place) else { return false };
        let url = self.names.member_addresses(&self.object.spec, &place.pod).peer_url;
        let is_here = |it: &String| with_scheme(it, false) == url;
        place.started
            && list.members.iter().all(|m| m.id != member && !m.peer_urls.iter().any(is_here))
    }

    /// Whether the node needs a new place, because this one's member was removed and nothing can
    /// run here any more.
    fn needs_new_place(&self, place: &NodePlace, raw: &RawObservation) -> bool {
        let is_gone =
            || raw.pods.get(&place.pod).is_none_or(|pod| is_termination_overdue(pod, raw.now));
        self.is_member_removed(place, raw) && (is_gone() || is_volume_unreachable(place, raw))
    }

    /// The member that a place was made for, as recorded in the status or as derived from the
    /// founding.
    pub(super) fn member_of(&self, place: &NodePlace) -> Option<MemberId> {
        let url = self.names.member_addresses(&self.object.spec, &place.pod).peer_url;
        place.member.or_else(|| {
            let founding = self.status().founding.as_ref()?;
            let url = founding.nodes.values().find(|it| with_scheme(it, false) == url)?;
            Some(founding_member_id([url.as_str()], &founding.token))
        })
    }

    /// Makes the observation for the planner.
    pub(super) fn build_observation(&mut self, wanted: &Wanted, raw: &RawObservation) -> Observed {
        let now = raw.steady_now;
        let names: BTreeSet<NodeName> =
            wanted.nodes.keys().chain(self.status().places.keys()).cloned().collect();
        let mut nodes = BTreeMap::new();
        for name in names {
            let Some(place) = self.place(&name).cloned() else { continue };
            let is_draft = self.draft_places.contains_key(&name);
            let pod_state = raw.pod_states.get(&name).filter(|_| !is_draft).cloned();
            let pod_state =
                pod_state.unwrap_or_else(|| interpret::pod_state(None, None, None, raw.now));
            let process = match self.node_process(&name, &place, &pod_state, raw) {
                Process::Preparing if self.waits_in_vain(wanted, &name, &place, raw) => {
                    Process::Stopped
                }
                process => process,
            };
            let status = raw.statuses.get(&name).filter(|_| !is_draft);
            let health =
                self.times.history.assess_health(&name, &process, status, &raw.statuses, now);
            if raw.dwell_exempt.contains(&name) {
                self.times.history.restart_unhealthy_time(&name, now);
            }
            let quorum_answers = raw.members.known().is_some();
            let report = raw.reports.get(&name).filter(|_| !is_draft);
            // At the founding barrier a node reads only the answers of its peers, so what it reads
            // is no progress.
            let reads = report.filter(|it| it.phase != NodePhase::Barrier);
            let read = reads.map_or(0, |it| it.read_mib);
            let mut since =
                self.times.history.record_node(&name, &process, read, health, quorum_answers, now);
            let reached = self.record_founding_stage(&name, &place, raw);
            since.process =
                reached.filter(|_| process == Process::Preparing).unwrap_or(since.process);
            let seen = self.build_observed_node(
                wanted,
                &name,
                &place,
                (process, since, health),
                &pod_state,
                raw,
            );
            nodes.insert(name, seen);
        }
        self.problems.update_blocked_node = if self.is_only_copy_in_pod() {
            let mut places = self.status().places.iter();
            let outdated =
                places.find(|(name, place)| self.is_pod_outdated(wanted, name, place, raw));
            outdated.map(|(name, _)| name.clone())
        } else {
            None
        };
        self.problems.version_mismatch = self.find_version_mismatch(raw);
        self.detect_other_operator(raw);
        self.problems.foreign_volumes = self.describe_foreign_volumes(raw);
        let record = self.record_for_planner(raw);
        let volumes =
            raw.reports.iter().filter_map(|(node, it)| Some((node.clone(), it.volume?))).collect();
        let (members, statuses) = (raw.members.clone(), &raw.statuses);
        let rollout = self.read_rollout(wanted, &nodes, raw);
        let readings = Readings { now, record, members, nodes, statuses, volumes, rollout };
        let seen = self.times.history.conclude(wanted, readings);
        let can_commit = seen.members.known().is_some() && !seen.is_stalled_below_quorum();
        self.times.availability.record(can_commit, now);
        self.note_member_problems(wanted, &seen, raw);
        seen
    }

    /// Why pods wait that do not run yet, as Kubernetes reports it.
    pub(super) fn pod_wait_reasons(&self, raw: &RawObservation) -> BTreeMap<NodeName, String> {
        raw.pod_states
            .iter()
            .filter_map(|(node, pod_state)| {
                let detail = pod_state.detail.clone()?;
                let class = self.describe_awaited_storage_class(node, raw);
                let class = class.filter(|_| detail.contains("PersistentVolumeClaim"));
                Some((node.clone(), detail + &class.unwrap_or_default()))
            })
            .collect()
    }

    /// The state of a node's process. It differs from what the pod shows in these cases. A pod that
    /// waits for a lost volume never starts, so the node counts as stopped. A pod whose member was
    /// removed still occupies its place, so the node can join again only when the pod is deleted,
    /// and not when it has merely ended. A pod on a machine that does not answer shows an old
    /// state.
    fn node_process(
        &self,
        name: &NodeName,
        place: &NodePlace,
        pod_state: &PodState,
        raw: &RawObservation,
    ) -> Process {
        let is_volume_lost = place.volume.as_ref().is_some_and(|v| raw.usable_claim(v).is_none());
        let is_waiting = pod_state.process == Process::Preparing
            && raw.pods.get(&place.pod).is_some_and(interpret::is_unschedulable);
        let is_place_occupied =
            raw.pods.contains_key(&place.pod) && self.is_member_removed(place, raw);
        // The machine with the volume no longer exists, so the pod does not run, whatever its
        // status says.
        if is_volume_unreachable(place, raw) {
            return Process::Stopped;
        }
        let pod = raw.pods.get(&place.pod);
        if !raw.reports.contains_key(name)
            && pod.is_some_and(|pod| is_termination_overdue(pod, raw.now))
        {
            // Such a pod can be neither stopped nor started. If its member is still in the list, it
            // counts as running and silent.
            return if is_place_occupied {
                Process::Unknown(format!("the machine of pod {} does not answer", place.pod))
            } else {
                Process::Running { supervised: true }
            };
        }
        match &pod_state.process {
            Process::Stopped if is_place_occupied => Process::Preparing,
            Process::Preparing if is_volume_lost && is_waiting && !is_place_occupied => {
                Process::Stopped
            }
            process => process.clone(),
        }
    }

    /// Whether a pod waits for a machine, a volume or an image with a spec that has been corrected or
    /// rolled back since. Its node counts as stopped, so that it gets the new pod at once.
    fn waits_in_vain(
        &self,
        wanted: &Wanted,
        name: &NodeName,
        place: &NodePlace,
        raw: &RawObservation,
    ) -> bool {
        let is_stuck = |pod: &Pod| {
            interpret::is_unschedulable(pod)
                || interpret::lacks_image(pod)
                    && interpret::age_ms(pod, raw.now) > CONTAINER_OVERDUE_MS
        };
        self.status().founding.as_ref().is_some_and(|it| it.cluster.is_some())
            && !raw.reports.contains_key(name)
            && raw.pods.get(&place.pod).is_some_and(is_stuck)
            && !self.is_member_removed(place, raw)
            && self.should_restart_outdated_pod(wanted, name, place, false, raw)
    }

    fn build_observed_node(
        &mut self,
        wanted: &Wanted,
        name: &NodeName,
        place: &NodePlace,
        (process, since, health): (Process, quorate_reconcile::history::StateSince, Health),
        pod_state: &PodState,
        raw: &RawObservation,
    ) -> ObservedNode {
        let is_draft = self.draft_places.contains_key(name);
        let report = raw.reports.get(name).filter(|_| !is_draft);
        let is_running = matches!(process, Process::Running { .. });
        let volume_lost = place.volume.as_ref().is_some_and(|v| raw.usable_claim(v).is_none());
        let exit = match &process {
            Process::Stopped | Process::Running { .. } => pod_state.exit.clone(),
            Process::Preparing | Process::Unknown(_) => None,
        };
        let exit =
            exit.map(|it| self.times.history.with_steady_time(name, it, raw.now, raw.steady_now));
        ObservedNode {
            process_since: since.process,
            unhealthy_since: since.unhealthy,
            stamp: self.node_stamp(name, place, report.and_then(|w| w.stamp.clone()), raw),
            // This is not needed for pods, because the kubelet restarts a node that has agreed to a
            // founding.
            promised: None,
            disk: self.node_disk(name, place, &process, pod_state, raw),
            data_gone: is_running && (volume_lost || report.is_some_and(|w| w.data_gone)),
            etcd: report.filter(|_| is_running).and_then(|it| it.etcd).unwrap_or_default(),
            peer_url: place.started.then(|| self.addresses_of(name, place).peer_url),
            outdated: !is_draft
                && self.should_restart_outdated_pod(wanted, name, place, is_running, raw),
            on_trial: change_trial::is_on_trial(place, raw),
            engine_refusal: None,
            exit,
            process,
            health,
        }
    }

    /// Which member's data the node had last: as the node reports, or as the annotations of its
    /// volume claim say. Without either, it is the member that the place was made for, once the
    /// cluster is known to be founded.
    fn node_stamp(
        &self,
        name: &NodeName,
        place: &NodePlace,
        report: Option<DataOwner>,
        raw: &RawObservation,
    ) -> Option<DataOwner> {
        let recorded = || interpret::volume_data_owner(raw.claims.get(place.volume.as_ref()?)?);
        let is_founded = self.status().founding.as_ref().is_some_and(|f| f.cluster.is_some());
        let former = || self.status().places.get(name).and_then(|old| self.data_owner_of(old));
        let started = || if place.started { self.data_owner_of(place) } else { former() };
        report.or_else(recorded).or_else(|| started().filter(|_| is_founded))
    }

    /// The cluster, the member and the founding to which the data of a place belongs.
    fn data_owner_of(&self, place: &NodePlace) -> Option<DataOwner> {
        let founding = self.status().founding.as_ref()?;
        let cluster = founding.cluster.unwrap_or_else(|| founding.cluster_id());
        Some(DataOwner { cluster, member: self.member_of(place)?, founding: Some(founding.id) })
    }

    /// What a node's data directory holds. It cannot be read while the node does not run. Then it
    /// counts as holding what was last noted on the claim. If that is wrong, the node finds out
    /// when it starts, and reports what it has found as it exits.
    fn node_disk(
        &self,
        name: &NodeName,
        place: &NodePlace,
        process: &Process,
        pod_state: &PodState,
        raw: &RawObservation,
    ) -> Disk {
        let report = raw.reports.get(name).filter(|_| !self.draft_places.contains_key(name));
        let claim = place.volume.as_ref().and_then(|v| raw.usable_claim(v));
        let recorded = claim.and_then(interpret::volume_data_owner);
        let founded = self.status().founding.as_ref().is_some_and(|f| f.cluster.is_some());
        match process {
            Process::Running { .. } => {
                let stamp =
                    report.and_then(|w| w.stamp.clone()).or_else(|| self.data_owner_of(place));
                stamp.map_or_else(
                    || Disk::Unknown(format!("{} does not say whose data it has", place.pod)),
                    Disk::Holds,
                )
            }
            Process::Preparing if report.is_some_and(|w| w.phase == NodePhase::Barrier) => {
                Disk::Empty
            }
            Process::Preparing if !founded => recorded.map_or(Disk::Empty, Disk::Holds),
            Process::Preparing => {
                self.expected_data_owner(place, recorded, raw).map_or(Disk::Empty, Disk::Holds)
            }
            Process::Unknown(why) => Disk::Unknown(why.clone()),
            Process::Stopped => {
                let reported = pod_state.last_report.as_ref().and_then(|w| w.disk.clone());
                if let Some(disk) = reported.filter(|disk| founded || *disk != Disk::Empty) {
                    return disk;
                }
                if self.is_founding_given_up() {
                    return recorded.map_or(Disk::Empty, Disk::Holds);
                }
                // Until the cluster is known to be founded, a missing volume may simply not have
                // been created yet. Its node is then started and waits at the founding barrier,
                // where it exits if another node holds data.
                let is_data_gone = founded
                    && match &place.volume {
                        Some(_) => place.started && claim.is_none(),
                        // Data that is stored in the pod itself is deleted with the pod.
                        None => !raw.pods.contains_key(&place.pod),
                    };
                let owner =
                    self.expected_data_owner(place, recorded, raw).filter(|_| !is_data_gone);
                owner.map_or(Disk::Empty, Disk::Holds)
            }
        }
    }

    /// The data that a volume should hold: what the annotations of its claim say, or what its
    /// member must have written if it ever ran.
    fn expected_data_owner(
        &self,
        place: &NodePlace,
        recorded: Option<DataOwner>,
        raw: &RawObservation,
    ) -> Option<DataOwner> {
        if let Some(recorded) = recorded {
            return Some(recorded);
        }
        let owner = self.data_owner_of(place).filter(|_| place.started)?;
        let Some(list) = raw.members.known() else { return Some(owner) };
        let entry = list.members.iter().find(|m| m.id == owner.member);
        entry.is_none_or(quorate_cluster::Member::is_started).then_some(owner)
    }

    /// Whether the planner should restart the node because its pod is outdated. A running pod is
    /// left alone if the spec asks for that, and if its restart would delete data.
    fn should_restart_outdated_pod(
        &self,
        wanted: &Wanted,
        name: &NodeName,
        place: &NodePlace,
        is_running: bool,
        raw: &RawObservation,
    ) -> bool {
        let on_delete = self.object.spec.update_strategy() == UpdateStrategy::OnDelete;
        let must_stay = is_running
            && (on_delete
                || self.is_only_copy_in_pod()
                || housekeeping::is_volume_being_deleted(place, raw));
        let tls = raw.reports.get(name).and_then(|it| it.tls.as_ref()).filter(|_| is_running);
        let etcd = raw.reports.get(name).and_then(|it| it.etcd).filter(|_| is_running);
        let needs_restart = tls.is_some_and(|it| it.needs_restart(&self.tls.certificates.cas))
            || etcd.is_some_and(|it| it.needs_restart(wanted));
        !must_stay
            && (needs_restart || self.is_pod_outdated(wanted, name, place, raw))
            && !self.is_left_to_other_operator(place, raw)
    }

    /// Whether a pod differs from the one that would be created now.
    pub(super) fn is_pod_outdated(
        &self,
        wanted: &Wanted,
        name: &NodeName,
        place: &NodePlace,
        raw: &RawObservation,
    ) -> bool {
        let Some(pod) = raw.pods.get(&place.pod) else { return false };
        if !wanted.nodes.contains_key(name) {
            return false;
        }
        let config = render::node_config(wanted, &[], name, "");
        let config = self.builder().pod_config(config);
        let made_from = pod.metadata.annotations.as_ref().and_then(|a| a.get(DIGEST_ANNOTATION));
        let is_founded = self.status().founding.as_ref().is_some_and(|f| f.cluster.is_some());
        let restarted_at = pod.annotations().get(RESTARTED_AT_ANNOTATION);
        !self.builder().is_current_digest(made_from, &config)
            || wanted.rollout.asks_for_restart(restarted_at.map(String::as_str))
            || !is_founded && self.is_claim_outdated(place, raw)
    }

    /// Whether the only copy of the cluster's data is stored in a single pod, and would be deleted
    /// with it.
    fn is_only_copy_in_pod(&self) -> bool {
        let status = self.status();
        let has_no_volumes = status.places.values().all(|place| place.volume.is_none());
        has_no_volumes && status.founding.is_some() && status.voting_members <= 1
    }
}

/// Whether a pod should have been deleted for a while.
pub(super) fn is_termination_overdue(pod: &Pod, now: Timestamp) -> bool {
    let until = pod.metadata.deletion_timestamp.as_ref();
    until.is_some_and(|at| now.since(interpret::to_timestamp(&at.0)) > TERMINATION_OVERDUE_MS)
}

/// Whether the volume of a place is on a machine that no longer exists.
fn is_volume_unreachable(place: &NodePlace, raw: &RawObservation) -> bool {
    place.volume.as_ref().is_some_and(|volume| raw.unreachable_volumes.contains(volume))
}
