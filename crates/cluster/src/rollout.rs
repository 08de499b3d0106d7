//! What is recorded and observed of a change of the members' program or settings, which one
//! member, the canary, tries before the others (safety 49).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::standby::StandbyRecord;
use super::{NodeName, ObservedReleases, Timestamp, Wanted};

/// What members are started with, except for their addresses and TLS, which have their own order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Setup {
    /// The [`Program::id`] of all nodes. Only hosts can have different ones.
    pub programs: BTreeSet<String>,
    /// The engine's settings, by their flag names.
    pub settings: BTreeMap<String, String>,
    /// The fields of the spec that pods are made from, as JSON.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pod: String,
}

impl Setup {
    /// The setup of nodes that are no pods.
    pub fn new(wanted: &Wanted, programs: impl IntoIterator<Item = String>) -> Setup {
        let (programs, settings) = (programs.into_iter().collect(), wanted.options.settings());
        Setup { programs, settings, pod: String::new() }
    }

    /// Whether the two differ at most in their programs.
    pub fn is_configured_like(&self, other: &Setup) -> bool {
        self.settings == other.settings && self.pod == other.pod
    }
}

/// The image that the spec names for a node, or the binaries that are installed on its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Program {
    /// Equal for equal programs.
    pub id: String,
    /// Whether the former program is at hand, and can read what this one writes.
    pub is_reversible: bool,
    /// Whether it is known that this program has not been started in the node's present pod.
    #[serde(skip)]
    pub is_unstarted: bool,
    /// Whether the node is started with the former program instead.
    pub is_rolled_back: bool,
}

/// What a reconciler persists of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutRecord {
    /// The last setup that has passed. Version 0.1 has recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proven: Option<Setup>,
    /// The programs before those of `proven`. A return to them does not depend on the backups.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_programs: BTreeSet<String>,
    /// The last change, if it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<FailedChange>,
    /// When a change last asked for a full. It is kept afterwards, because it is an argument of the
    /// backup job, which would be restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_requested_at: Option<Timestamp>,
    /// The change that has asked for it, until that has passed or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_requested_for: Option<Setup>,
    /// The operator's image for which the cluster was healthy when its turn came, until that has passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admitted: Option<String>,
    /// Set while the cluster is a standby. Version 0.2 has recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyRecord>,
    /// The spec in force, as JSON. Only the operator records it here, from 0.5 on, and the planner
    /// never sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<String>,
}

/// A change whose canary has failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedChange {
    /// What was tried.
    pub setup: Setup,
    /// [`crate::RolloutPolicy::restarted_at`] at that time. Another value is a request to try again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_at: Option<String>,
    /// The node that has failed.
    pub node: NodeName,
    /// How it has failed.
    pub detail: String,
    /// All nodes that were started with the change.
    pub canaries: BTreeSet<NodeName>,
    /// Whether nodes are started with the proven setup again.
    pub is_rolled_back: bool,
}

impl RolloutRecord {
    /// Whether a program has yet to pass.
    pub fn is_new(&self, program: &str) -> bool {
        self.proven.as_ref().is_none_or(|it| !it.programs.contains(program))
    }

    /// The programs of a setup that have yet to pass.
    pub fn new_programs<'a>(&self, setup: &'a Setup) -> Vec<&'a String> {
        setup.programs.iter().filter(|it| self.is_new(it)).collect()
    }

    /// What the failed change has changed, as a clause. It has no values of settings, which can be secrets.
    pub fn describe_failed_change(&self) -> Option<String> {
        let (old, new) = (self.proven.as_ref()?, &self.failed.as_ref()?.setup);
        let programs = |it: &Setup| Vec::from_iter(it.programs.clone()).join(", ");
        let names: BTreeSet<_> = old.settings.keys().chain(new.settings.keys()).collect();
        let changed = names.into_iter().filter(|it| old.settings.get(*it) != new.settings.get(*it));
        let mut parts: Vec<_> = changed.map(|it| format!("the setting {it}")).collect();
        if old.programs != new.programs {
            parts.insert(0, format!("{} to {}", programs(old), programs(new)));
        }
        parts.extend((old.pod != new.pod).then(|| "resources or podTemplate".to_owned()));
        (!parts.is_empty()).then(|| format!("what was changed: {}", parts.join(", ")))
    }

    /// The recorded failure, if `target` is still what has failed.
    pub fn failure_of(&self, target: &Setup, restarted_at: Option<&str>) -> Option<&FailedChange> {
        self.failed.as_ref().filter(|it| {
            it.restarted_at.as_deref() == restarted_at
                && it.setup.is_configured_like(target)
                && self.new_programs(&it.setup) == self.new_programs(target)
        })
    }

    /// The setup with which nodes are started in the place of `target`, if that was rolled back.
    pub fn fallback(&self, target: &Setup, restarted_at: Option<&str>) -> Option<&Setup> {
        self.failure_of(target, restarted_at).filter(|it| it.is_rolled_back)?;
        self.proven.as_ref()
    }
}

impl Wanted {
    /// The cluster with the settings of a [`RolloutRecord::fallback`].
    pub fn with_fallback(&self, fallback: Option<&Setup>) -> Cow<'_, Wanted> {
        let mut wanted = Cow::Borrowed(self);
        if let Some(setup) = fallback {
            wanted.to_mut().options.set_settings(setup.settings.clone());
        }
        wanted
    }
}

/// What the planner needs to know of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObservedRollout {
    /// What was recorded earlier.
    pub record: RolloutRecord,
    /// Why that cannot be read. No change is judged or begun then.
    pub unreadable: Option<String>,
    /// What the spec and the installed binaries ask for.
    pub target: Setup,
    /// Whether it is known of every wanted node what it is started with.
    pub is_complete: bool,
    /// The nodes for which `target` has yet to pass. Empty once it has failed.
    pub affected: BTreeSet<NodeName>,
    /// Those of them that were started with it.
    pub canaries: BTreeMap<NodeName, Canary>,
    /// Whether the state before the change can be restored.
    pub backup: BackupCoverage,
    /// Whether the operator upgrades other clusters first.
    pub is_queued: bool,
    /// Why Kubernetes would refuse the next pod of a running node, as a dry run has shown.
    pub refused_pods: BTreeMap<NodeName, String>,
    /// The releases of Quorate that run now.
    pub releases: ObservedReleases,
}

impl ObservedRollout {
    /// See [`RolloutRecord::failure_of`].
    pub fn failure(&self, wanted: &Wanted) -> Option<&FailedChange> {
        self.record.failure_of(&self.target, wanted.rollout.restarted_at.as_deref())
    }

    /// See [`RolloutRecord::fallback`].
    pub fn fallback(&self, wanted: &Wanted) -> Option<&Setup> {
        self.record.fallback(&self.target, wanted.rollout.restarted_at.as_deref())
    }
}

/// How a node has fared with a change. Its time begins again when the reconciler restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Canary {
    /// When it was first seen with the change.
    pub since: Timestamp,
    /// Since when it has voted and kept up with the others, without more than a brief lapse.
    pub serving_since: Option<Timestamp>,
    /// When it was last seen to do so.
    pub served_at: Option<Timestamp>,
    /// How often its process has ended.
    pub exits: u32,
    /// Why it has last ended. This outlives the next start, and a pod that is rolled back.
    pub last_exit: Option<String>,
    /// What fails besides the node, such as a sidecar.
    pub fault: Option<String>,
    /// What it was started with.
    pub program: Program,
    /// Whether its present process takes a write of ordinary size.
    pub test_write: TestWrite,
}

/// How a canary has answered a write of ordinary size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TestWrite {
    /// It was not asked yet.
    #[default]
    Untried,
    /// It has accepted the write, or need not, because the cluster refuses writes for another reason.
    Passed,
    /// The write exceeds one of its limits, according to this message.
    Refused(String),
    /// The write has failed with this error, which may pass.
    Failed(String),
}

/// Whether the backups have the state before a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackupCoverage {
    /// They do, or the spec does not ask for that.
    #[default]
    Sufficient,
    /// The job works on it.
    Pending,
    /// The job fails for this reason.
    Failing(String),
}
