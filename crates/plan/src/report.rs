//! The one report of a cluster's state. Commands, conditions, Events and metrics only format it.

use std::collections::BTreeMap;
use std::fmt;

use quorate_cluster::auth::{AuthPhase, AuthStatus};
use quorate_cluster::backup::BackupStatus;
use quorate_cluster::moves::{MovePhase, MoveStatus};
use quorate_cluster::tls::TlsStatus;
use quorate_cluster::{
    Health, NodeName, Observed, ObservedNode, Process, ReadResult, Wanted, quorum,
};
use serde::{Deserialize, Serialize};

use crate::obstacle::comma_separated;
use crate::space::quota_bytes;
use crate::{MemberCounts, Obstacle, Step, StoreProblem};

/// The state of a cluster.
#[derive(Clone, Debug)]
pub struct Report {
    /// The state in one word.
    pub health: ClusterHealth,
    /// The state in one sentence. If clients fail, it has the cause.
    pub sentence: String,
    /// The voters in numbers.
    pub counts: MemberCounts,
    /// The state of each node.
    pub nodes: BTreeMap<NodeName, NodeHealth>,
    /// The planned step, which a pause may hold back.
    pub step: Step,
    /// TLS, users and backups.
    pub services: ServiceStatus,
    /// Why writes are refused or slow, or soon will be refused.
    pub store_problem: Option<StoreProblem>,
    /// Set if the cluster is or was a standby, or was handed over.
    pub moves: Option<MoveStatus>,
    /// Whether it is fenced or handed over, so that another cluster may have its clients; `None` if unknown.
    pub is_superseded: Option<bool>,
    /// Whether a quorum answers and has not stalled. `None` during the bootstrap, and while the members refuse to be asked.
    pub has_quorum: Option<bool>,
    /// How many voters the spec asks for.
    pub desired_voters: usize,
    /// The bytes in use and the quota of each member that follows a leader.
    pub quotas: BTreeMap<NodeName, (u64, u64)>,
    /// Whether the image, the binary or the settings that are asked for have failed.
    pub has_failed_rollout: bool,
    /// What that change was, as a clause.
    pub failed_change: Option<String>,
    /// Whether `spec.paused` is set.
    pub is_paused: bool,
}

/// The state of a cluster's TLS, users and backups.
#[derive(Clone, Debug, Default)]
pub struct ServiceStatus {
    /// `None` if the cluster uses no TLS.
    pub tls: Option<TlsStatus>,
    /// `None` without `spec.auth`.
    pub auth: Option<AuthStatus>,
    /// `None` without `spec.backup`.
    pub backup: Option<BackupStatus>,
}

/// Who looks after a cluster.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is independent of the others")]
pub struct Supervision {
    /// Whether a reconciler runs, which is about to start stopped members.
    pub has_reconciler: bool,
    /// Whether `spec.paused` is set.
    pub is_paused: bool,
    /// Whether some member would not be repaired, because its agent is silent or locked out, or has released it.
    pub has_gaps: bool,
    /// Whether agents are to take over a running cluster, and have not begun.
    pub awaits_adoption: bool,
}

impl Supervision {
    /// What a reconciler knows of itself.
    pub fn by_reconciler(is_paused: bool) -> Supervision {
        Supervision { has_reconciler: true, is_paused, has_gaps: false, awaits_adoption: false }
    }
}

/// The health of a whole cluster, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterHealth {
    /// The cluster is in its desired state.
    Healthy,
    /// The cluster serves requests and is being changed.
    Working,
    /// The cluster serves requests, but it can be repaired or changed only after a person has
    /// acted.
    Degraded,
    /// No quorum answers, although members run.
    NoQuorum,
    /// No member runs. The data of the cluster is kept.
    Stopped,
}

/// The health of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeHealth {
    /// Its member answers and knows a leader.
    Healthy,
    /// The same, but its data was deleted under it.
    DataGone,
    /// Its member answers and knows no leader.
    NoLeader,
    /// Its member answers, but has stopped storing entries.
    Stalled,
    /// Its engine runs and does not answer.
    Silent,
    /// Its engine does not run yet.
    Starting,
    /// It does not run.
    Stopped,
    /// Its state cannot be read.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NodeHealth {
    /// All values.
    pub const ALL: [Self; 8] = [
        Self::Healthy,
        Self::DataGone,
        Self::NoLeader,
        Self::Stalled,
        Self::Silent,
        Self::Starting,
        Self::Stopped,
        Self::Unknown,
    ];

    /// The health of an observed node.
    pub fn of(node: &ObservedNode) -> Self {
        match (&node.process, node.health) {
            (Process::Unknown(_), _) => Self::Unknown,
            (Process::Stopped, _) => Self::Stopped,
            (Process::Preparing, _) => Self::Starting,
            (_, Health::Silent | Health::NotAsked) => Self::Silent,
            (_, Health::Stalled { .. }) => Self::Stalled,
            (_, Health::Answers { has_leader: false, .. }) => Self::NoLeader,
            _ if node.data_gone => Self::DataGone,
            _ => Self::Healthy,
        }
    }
}

impl fmt::Display for NodeHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl ServiceStatus {
    /// Whether the members are between two stages of TLS.
    pub fn is_moving_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(TlsStatus::is_moving)
    }

    /// How far the users are; `Applied` if the spec has none.
    pub fn auth_phase(&self) -> AuthPhase {
        self.auth.as_ref().map_or(AuthPhase::Applied, |it| it.phase)
    }

    /// Whether the cluster began empty beside former backups, which nobody has acknowledged.
    pub fn is_founded_empty(&self) -> bool {
        self.backup.as_ref().is_some_and(|it| it.founded_empty.is_some())
    }

    /// The health of a cluster whose members are all as the spec says.
    pub fn health(&self) -> ClusterHealth {
        if self.is_founded_empty()
            || self.backup.as_ref().is_some_and(|it| it.problem.is_some())
            || self.tls.as_ref().is_some_and(|it| it.problem.is_some())
            || self.auth_phase() == AuthPhase::Blocked
        {
            ClusterHealth::Degraded
        } else if self.is_moving_tls() || self.auth_phase() == AuthPhase::Applying {
            ClusterHealth::Working
        } else {
            ClusterHealth::Healthy
        }
    }
}

impl Report {
    /// The report of an observation, on which `step` was planned.
    pub fn new(
        wanted: &Wanted,
        observed: &Observed,
        step: Step,
        services: ServiceStatus,
        supervision: Supervision,
    ) -> Report {
        let store_problem = StoreProblem::find(wanted, observed);
        let alarm = store_problem.as_ref().filter(|it| it.refuses_writes());
        let moves = MoveStatus::of(observed).cloned();
        let is_blocked = matches!(step, Step::Blocked { .. });
        let runs = observed.nodes.values().any(|it| it.process != Process::Stopped);
        let health = match observed.members.known() {
            Some(_) if alarm.is_some() || supervision.is_paused || supervision.has_gaps => {
                ClusterHealth::Degraded
            }
            _ if supervision.awaits_adoption => ClusterHealth::Working,
            Some(_) if is_blocked || observed.is_stalled_below_quorum() => ClusterHealth::Degraded,
            Some(_) if moves.as_ref().is_some_and(|it| it.problem.is_some()) => {
                ClusterHealth::Degraded
            }
            Some(_) if moves.as_ref().is_some_and(MoveStatus::is_under_way) => {
                ClusterHealth::Working
            }
            Some(_) if step == Step::Done => services.health(),
            Some(_) => ClusterHealth::Working,
            None if runs || is_blocked || supervision.has_reconciler => ClusterHealth::NoQuorum,
            None => ClusterHealth::Stopped,
        };
        let (name, usual) = (&wanted.name, health_sentence(wanted, observed, health));
        let usual = match &moves {
            Some(it) if it.phase == MovePhase::HandedOver => {
                format!("{name} does not serve: it was {it}.")
            }
            Some(it) if it.is_standby() || it.problem.is_some() => format!("{usual} It is {it}."),
            _ => usual,
        };
        let sentence = match alarm {
            _ if supervision.awaits_adoption => {
                format!("{name} is not adopted yet, and its etcd is left as it is.")
            }
            Some(alarm) => format!("{name} refuses writes: {alarm}"),
            None if services.is_founded_empty() => {
                format!("{usual} It was bootstrapped empty, although earlier backups exist.")
            }
            None if supervision.is_paused => format!("{usual} It is paused."),
            None => usual,
        };
        let nodes =
            observed.nodes.iter().map(|(name, it)| (name.clone(), NodeHealth::of(it))).collect();
        let counts = member_counts(wanted, observed);
        let is_superseded = (!observed.stores.is_empty()).then(|| {
            store_problem == Some(StoreProblem::Fenced)
                || moves.as_ref().is_some_and(|it| it.phase == MovePhase::HandedOver)
        });
        let is_founded = observed.record.founding.as_ref().is_some_and(|it| it.cluster.is_some());
        let quotas = observed
            .stores
            .iter()
            .map(|(node, it)| (node.clone(), (it.bytes_in_use, quota_bytes(wanted, observed, it))));
        Report {
            has_quorum: match observed.members {
                ReadResult::Known(_) => Some(!observed.is_stalled_below_quorum()),
                ReadResult::Unknown(_) => is_founded.then_some(false),
                ReadResult::Refused(_) => None,
            },
            desired_voters: wanted.nodes.len(),
            quotas: quotas.collect(),
            has_failed_rollout: observed.rollout.failure(wanted).is_some()
                || matches!(step, Step::Blocked { why: Obstacle::ChangeFailed { .. } }),
            failed_change: observed
                .rollout
                .failure(wanted)
                .and_then(|_| observed.rollout.record.describe_failed_change()),
            is_paused: supervision.is_paused,
            health,
            sentence,
            counts,
            nodes,
            step,
            services,
            store_problem,
            moves,
            is_superseded,
        }
    }

    /// The message of an obstacle, with the change that has caused it.
    pub fn explain(&self, obstacle: &Obstacle) -> String {
        match (obstacle, &self.failed_change) {
            (Obstacle::CanaryFailed { .. } | Obstacle::ChangeFailed { .. }, Some(change)) => {
                format!("{}; {change}", obstacle.message())
            }
            _ => obstacle.message(),
        }
    }

    /// Whether clients get all that the spec promises them. Warnings and backups do not count.
    pub fn is_ready(&self) -> bool {
        self.step == Step::Done
            && !self
                .moves
                .as_ref()
                .is_some_and(|it| matches!(it.phase, MovePhase::Copying | MovePhase::HandedOver))
            && !self.services.is_moving_tls()
            && self.services.auth_phase() == AuthPhase::Applied
            && !self.store_problem.as_ref().is_some_and(StoreProblem::refuses_writes)
    }
}

/// The number of voters and of healthy voters, the size of a quorum, and how many voters may fail.
///
/// If no quorum answers, the member list is unknown. The voters are then the nodes that have run, or
/// those that are to create the cluster, and none of them counts as healthy.
fn member_counts(wanted: &Wanted, observed: &Observed) -> MemberCounts {
    if observed.members.known().is_some() {
        return MemberCounts::of(wanted, observed);
    }
    let have_run = observed.nodes.values().filter(|it| it.peer_url.is_some()).count();
    let voters = match &observed.record.founding {
        Some(founding) if founding.cluster.is_none() => founding.nodes.len(),
        Some(_) if have_run > 0 => have_run,
        _ => wanted.nodes.len(),
    };
    MemberCounts { voters, quorum: quorum(voters), ..MemberCounts::default() }
}

/// Which members have stalled, as a clause.
fn describe_stall(observed: &Observed) -> Option<String> {
    let stalled = observed.nodes.iter().filter(|(_, it)| it.health.is_stalled());
    let names: Vec<_> = stalled.map(|(name, _)| name).collect();
    let have = if names.len() == 1 { "has" } else { "have" };
    (!names.is_empty()).then(|| format!("{} {have} stalled", comma_separated(&names)))
}

/// The health of the cluster as one sentence, with the number of healthy voters.
fn health_sentence(wanted: &Wanted, observed: &Observed, health: ClusterHealth) -> String {
    let name = &wanted.name;
    let counts = member_counts(wanted, observed);
    let voters =
        format!("{} of {} voters healthy, quorum {}", counts.healthy, counts.voters, counts.quorum);
    if let Some(stall) = describe_stall(observed).filter(|_| observed.members.known().is_some()) {
        return match health {
            _ if observed.is_stalled_below_quorum() => {
                format!("{name} commits no write, because {stall}: {voters}.")
            }
            ClusterHealth::Degraded => {
                format!("{name} serves, but needs a person, and {stall}: {voters}.")
            }
            _ => format!("{name} serves, but {stall}: {voters}."),
        };
    }
    match health {
        ClusterHealth::Healthy => {
            let tolerance = match counts.tolerance {
                0 => "no failure can be tolerated".to_owned(),
                1 => "1 failure can be tolerated".to_owned(),
                n => format!("{n} failures can be tolerated"),
            };
            format!("{name} is healthy: {voters}; {tolerance}.")
        }
        ClusterHealth::Working => format!("{name} serves and is being changed: {voters}."),
        ClusterHealth::Degraded => format!("{name} serves, but needs a person: {voters}."),
        ClusterHealth::NoQuorum
            if counts.voters == 1 && observed.upkeep.defragmenting().next().is_some() =>
        {
            format!("{name} does not serve until its only member is defragmented.")
        }
        ClusterHealth::NoQuorum => {
            let why = match &observed.members {
                ReadResult::Unknown(why) => why.as_str(),
                ReadResult::Refused(why) => {
                    return format!("{name} may serve, but its members refuse to be asked: {why}.");
                }
                ReadResult::Known(_) => "",
            };
            let (quorum, voters) = (counts.quorum, counts.voters);
            format!(
                "{name} does not serve: no quorum answers (it takes {quorum} of {voters}): {why}."
            )
        }
        ClusterHealth::Stopped => format!("{name} is stopped."),
    }
}
