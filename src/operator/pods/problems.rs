//! What people should know of a cluster and no step can change: what the spec asks for in vain, and
//! what prevents changes. The status and Events report it.

use std::collections::BTreeMap;

use quorate_cluster::spec::SpecError;
use quorate_cluster::{NodeName, Observed, Wanted};
use quorate_plan::StoreProblem;

use super::other_operator::TWO_OPERATORS;
use super::raw_observation::RawObservation;
use super::status::Blocked;
use super::supporting_objects::{NAME_TAKEN, SupportingObject};
use super::volumes::RefusedExpansion;
use super::{PodExecutor, interpret};

/// What people have to be told.
#[derive(Default)]
pub(super) struct Problems {
    /// Set if several disruption budgets select one pod: what that prevents, and how to fix it.
    pub(super) budget_conflict: Option<String>,
    /// The objects whose names somebody else has taken, each with a sentence that has the fix.
    pub(super) taken_names: BTreeMap<SupportingObject, String>,
    /// Set if another operator runs the members with another image: what that causes, and how to
    /// fix it.
    pub(super) other_operator: Option<String>,
    /// What the last turns failed at: the reason for the condition, and a sentence.
    pub(super) lasting_failure: Option<(&'static str, String)>,
    /// Set while the API server refuses the Service for clients as the spec describes it.
    pub(super) refused_client_service: Option<SpecError>,
    /// The same for the network policy.
    pub(super) refused_network_policy: Option<SpecError>,
    /// Set if members cannot move to the volumes that the spec describes.
    pub(super) refused_volume_change: Option<SpecError>,
    /// Set if a member does not run the version that the spec names: which one, and how to fix it.
    pub(super) version_mismatch: Option<String>,
    /// A node that is not updated, because its pod has the only copy of the data.
    pub(super) update_blocked_node: Option<NodeName>,
    /// Volumes that could not be made larger, by the name of the claim.
    pub(super) refused_expansions: BTreeMap<String, RefusedExpansion>,
    /// Set if there are claims with data that this cluster has not left: which, and how to use them.
    pub(super) foreign_volumes: Option<String>,
    /// Set while a member is not replaced, because its successor cannot be placed.
    pub(super) unplaced_successor: Option<Blocked>,
    /// Why writes were refused, or soon would be, when a quorum last answered.
    pub(super) store: Option<StoreProblem>,
    /// Set if members are not ready after a crash: which, and why they have ended.
    pub(super) crashes: Option<String>,
    /// Something to tell people once, in an Event, that has not been told yet.
    pub(super) notice: Option<Notice>,
}

/// A warning for people that becomes one Event.
#[derive(Clone, Debug)]
pub struct Notice {
    /// The reason of the Event.
    pub reason: &'static str,
    /// What happened, and what to do.
    pub message: String,
}

impl PodExecutor {
    /// What people should be told in an Event. Each notice is returned once.
    pub fn take_notice(&mut self) -> Option<Notice> {
        self.problems.notice.take()
    }

    /// Why writes were refused, or soon would be, when a quorum last answered.
    pub fn store_problem(&self) -> Option<&StoreProblem> {
        self.problems.store.as_ref()
    }

    /// Which members are not ready after a crash, and why they have ended.
    pub fn crashes(&self) -> Option<&str> {
        self.problems.crashes.as_deref()
    }

    /// Remembers the alarms and the crashes that an observation shows.
    pub(super) fn note_member_problems(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        raw: &RawObservation,
    ) {
        if seen.members.known().is_some() {
            self.problems.store = StoreProblem::find(wanted, seen);
        }
        let crashes = self.status().places.iter().filter_map(|(node, place)| {
            let why = interpret::recent_crash(raw.pods.get(&place.pod)?, raw.now)?;
            let command =
                format!("kubectl logs --previous {} -n {}", place.pod, self.names.namespace);
            Some(format!("{node} has ended ({why}), see `{command}`"))
        });
        let crashes: Vec<_> = crashes.collect();
        self.problems.crashes = (!crashes.is_empty()).then(|| crashes.join("; "));
    }

    /// The most important of the present problems, which is the one that is reported: the reason
    /// for a condition or an event, and a sentence with the fix. `None` if there is no problem.
    pub fn most_important_problem(&self) -> Option<(&'static str, String)> {
        let version_mismatch = || Some(("OtherVersion", self.problems.version_mismatch.clone()?));
        let only_copy = || {
            let node = self.problems.update_blocked_node.as_ref()?;
            let what = format!(
                "{node} runs as it was before the last change: the only copy of the data would go \
                 with its pod; scale to 3 first"
            );
            Some(("OnlyCopy", what))
        };
        let refused_expansion = || {
            let mut volumes = self.status().places.values().filter_map(|p| p.volume.as_ref());
            let (volume, it) =
                volumes.find_map(|v| self.problems.refused_expansions.get_key_value(v))?;
            let what = format!("{volume} cannot be made {} large: {}", it.size, it.why);
            Some(("VolumeTooSmall", what))
        };
        let conflict = || Some(("TwoBudgets", self.problems.budget_conflict.clone()?));
        let other_operator = || Some((TWO_OPERATORS, self.problems.other_operator.clone()?));
        let conflict = || conflict().or_else(other_operator);
        let expiry = || Some(("Certificates", self.tls.status.as_ref()?.problem.clone()?));
        let founded_empty =
            || Some(("FoundedEmpty", self.backups()?.1.status.founded_empty.clone()?));
        let rest =
            || expiry().or_else(version_mismatch).or_else(only_copy).or_else(refused_expansion);
        let foreign = || Some(("ForeignVolumes", self.problems.foreign_volumes.clone()?));
        conflict()
            .or_else(|| self.problems.lasting_failure.clone())
            .or_else(|| Some((NAME_TAKEN, self.describe_taken_names()?)))
            .or_else(founded_empty)
            .or_else(rest)
            .or_else(foreign)
    }

    /// Looks for a member that does not run the version that the spec names. If there is one, the
    /// sentence says which, with the fix.
    pub(super) fn find_version_mismatch(&self, raw: &RawObservation) -> Option<String> {
        let wanted = self.object.spec.version()?;
        let (node, other) = raw.statuses.iter().find(|(_, status)| status.version != wanted)?;
        let runs = &other.version;
        Some(format!("{node} runs {runs} and spec.version is {wanted}: name the image that has it"))
    }
}
