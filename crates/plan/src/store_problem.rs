//! Why a cluster refuses writes although it has a quorum, or soon will (safety 46).
//!
//! The texts have no figure that changes with each write, because each new text is an Event.

use std::collections::BTreeSet;
use std::fmt;

use quorate_cluster::{Alarm, MemberId, NodeName, Observed, V2Api, Vote, Wanted};

use super::obstacle::comma_separated;
use super::report::{Command, Platform, Problem, ProblemKind, Remedy};
use super::space::{Fullness, ROOM_PERCENT};
use super::view::ClusterView;

/// From this share of the quota on, a store counts as nearly full. The size in use predicts the
/// alarm for an upstream etcd too, which fills the free pages of its file before it grows the file.
pub const NEARLY_FULL_PERCENT: u64 = 80;

/// A problem of the key-value store. `Display` has the cause and the remedies for one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreProblem {
    /// The alarm `CORRUPT` is active.
    Corrupt(Suspect),
    /// A standby has raised that alarm, to take the cluster's place.
    Fenced,
    /// The alarm `NOSPACE` is active.
    NoSpace {
        /// What keeps it active.
        shortage: Shortage,
        /// Whether the spec leaves the defragmentation or the disarming to a person.
        is_manual: bool,
    },
    /// Writes are still accepted.
    QuotaNearlyFull,
    /// The volumes of these nodes are filling. Writes are still accepted.
    VolumeNearlyFull(Vec<NodeName>),
    /// The members of these nodes could not receive a snapshot. Its reason is that of
    /// [`StoreProblem::VolumeNearlyFull`], because the remedy is the same.
    NoRoomForSnapshot(Vec<NodeName>),
    /// The disks of these nodes are slow enough to delay writes and to cause elections.
    SlowDisk(Vec<NodeName>),
    /// Raft may not count the votes of these nodes' members, although they are listed as voters.
    DoubtfulVoter(Vec<NodeName>),
    /// etcd serves its v2 API despite `spec.auth` or the backups, because that has keys.
    OpenV2Api,
}

/// What is lacking during the alarm `NOSPACE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Room in the quota.
    Quota,
    /// Room on the volumes of these nodes.
    Volumes(Vec<NodeName>),
    /// A defragmentation, which is not safe. The sentence says why, and what helps.
    Defragmentation(String),
    /// Nothing: enough has been compacted since, or the quota was raised.
    Over,
}

/// Whom the `CORRUPT` alarms name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// The member of this node, and possibly others.
    Node(NodeName),
    /// Only IDs that are not in the member list.
    Unlisted(Vec<MemberId>),
    /// No member, or one that runs on none of the nodes.
    Unknown,
}

impl StoreProblem {
    /// What [`StoreProblem::kind`] can return.
    pub const KINDS: [ProblemKind; 8] = [
        ProblemKind::Corrupt,
        ProblemKind::NoSpace,
        ProblemKind::QuotaNearlyFull,
        ProblemKind::VolumeNearlyFull,
        ProblemKind::SlowDisk,
        ProblemKind::Fenced,
        ProblemKind::DoubtfulVoter,
        ProblemKind::OpenV2Api,
    ];

    /// The most severe problem that a member reports. Without a quorum, none is known.
    pub fn find(wanted: &Wanted, observed: &Observed) -> Option<StoreProblem> {
        let view = ClusterView::new(wanted, observed, observed.members.known()?);
        let alarms: BTreeSet<_> = view.alarms().collect();
        let suspects = alarms.iter().filter_map(|alarm| match alarm {
            Alarm::Corrupt(member) => Some(*member),
            Alarm::NoSpace | Alarm::FullVolumes => None,
        });
        let suspects: Vec<_> = suspects.collect();
        if alarms.iter().any(|it| it.fence().is_some_and(|it| !view.is_listed(it.id()))) {
            Some(StoreProblem::Fenced)
        } else if !suspects.is_empty() {
            Some(StoreProblem::Corrupt(find_suspect(&view, &suspects)))
        } else if view.has_no_space_alarm() {
            let is_manual = !wanted.upkeep.disarms_no_space || !wanted.upkeep.defragments;
            Some(StoreProblem::NoSpace { shortage: find_shortage(&view), is_manual })
        } else if view.uses_more_than(NEARLY_FULL_PERCENT) {
            Some(StoreProblem::QuotaNearlyFull)
        } else {
            let nodes = view.voters_to_warn_of(|it| Fullness::of(it) >= Fullness::Filling);
            let cramped = view.voters_without_room_for_snapshot();
            let slow: Vec<_> = observed.upkeep.slow_disks.iter().cloned().collect();
            (!nodes.is_empty())
                .then_some(StoreProblem::VolumeNearlyFull(nodes))
                .or((!cramped.is_empty()).then_some(StoreProblem::NoRoomForSnapshot(cramped)))
                .or((!slow.is_empty()).then_some(StoreProblem::SlowDisk(slow)))
                .or_else(|| find_etcd_warning(&view))
        }
    }

    /// Whether clients fail because of it. Otherwise it is only a warning.
    pub fn refuses_writes(&self) -> bool {
        matches!(
            self,
            StoreProblem::Fenced | StoreProblem::Corrupt(_) | StoreProblem::NoSpace { .. }
        )
    }

    /// The kind of problem that it is.
    pub fn kind(&self) -> ProblemKind {
        match self {
            StoreProblem::Corrupt(_) => ProblemKind::Corrupt,
            StoreProblem::NoSpace { .. } => ProblemKind::NoSpace,
            StoreProblem::QuotaNearlyFull => ProblemKind::QuotaNearlyFull,
            StoreProblem::VolumeNearlyFull(_) | StoreProblem::NoRoomForSnapshot(_) => {
                ProblemKind::VolumeNearlyFull
            }
            StoreProblem::SlowDisk(_) => ProblemKind::SlowDisk,
            StoreProblem::Fenced => ProblemKind::Fenced,
            StoreProblem::DoubtfulVoter(_) => ProblemKind::DoubtfulVoter,
            StoreProblem::OpenV2Api => ProblemKind::OpenV2Api,
        }
    }

    /// The problem as one word, for conditions, Events, JSON and metrics.
    pub fn reason(&self) -> &'static str {
        self.kind().reason()
    }

    /// The same as a problem of the report.
    pub fn problem(&self) -> Problem {
        self.problem_with(None)
    }

    /// The same for a cluster whose settings have this `auto-compaction-retention`.
    pub(crate) fn problem_with(&self, retention: Option<&str>) -> Problem {
        Problem { remedies: self.remedies(retention), ..Problem::new(self.kind(), self.cause()) }
    }

    /// What was observed.
    pub fn cause(&self) -> String {
        match self {
            StoreProblem::Corrupt(Suspect::Node(node)) => {
                format!("the keys of the members differ, and the alarm CORRUPT names {node}")
            }
            StoreProblem::Corrupt(Suspect::Unlisted(ids)) => format!(
                "the alarm CORRUPT is active for {}, which the member list does not have",
                comma_separated(ids)
            ),
            StoreProblem::Corrupt(Suspect::Unknown) => {
                "the keys of the members differ (alarm CORRUPT)".into()
            }
            StoreProblem::NoSpace { shortage: Shortage::Volumes(nodes), .. } => {
                format!("the disk space of {} is used up (alarm NOSPACE)", comma_separated(nodes))
            }
            StoreProblem::NoSpace { shortage: Shortage::Quota, .. } => {
                "the quota is used up (alarm NOSPACE)".into()
            }
            StoreProblem::NoSpace { .. } => {
                "the alarm NOSPACE is active, although keys and history fit the quota".into()
            }
            StoreProblem::VolumeNearlyFull(nodes) => {
                format!("little disk space is left for {}", comma_separated(nodes))
            }
            StoreProblem::NoRoomForSnapshot(nodes) => format!(
                "there is no room for a second copy of the store on {}, which a member needs to \
                 catch up after an absence",
                comma_separated(nodes)
            ),
            StoreProblem::SlowDisk(nodes) => format!(
                "many fsyncs of {} take more than 128 ms, which can delay writes and cause elections",
                comma_separated(nodes)
            ),
            StoreProblem::DoubtfulVoter(nodes) => format!(
                "raft may not count the vote of {}, whose peer URL was updated before its promotion",
                comma_separated(nodes)
            ),
            StoreProblem::OpenV2Api => {
                "etcd's v2 API stays on because it has keys, which neither users nor backups protect"
                    .into()
            }
            StoreProblem::Fenced => {
                "a standby has fenced it, to take its place (alarm CORRUPT)".into()
            }
            StoreProblem::QuotaNearlyFull => {
                format!("keys and history take more than {NEARLY_FULL_PERCENT}% of the quota")
            }
        }
    }

    /// What a person can do, in the order in which to try it.
    fn remedies(&self, retention: Option<&str>) -> Vec<Remedy> {
        let etcdctl = |text: &str, line: &str| Remedy::run(text, Command::Etcdctl(line.to_owned()));
        let disarm = |text| etcdctl(text, "etcdctl alarm disarm");
        let compare = |text| etcdctl(text, "etcdctl endpoint hashkv --cluster");
        match self {
            // The periodic check of an upstream etcd compares with the leader, right or wrong.
            StoreProblem::Corrupt(Suspect::Node(node)) => vec![
                compare("do not disarm it yet, but compare the members"),
                Remedy::replace("if all others agree, run", node),
            ],
            StoreProblem::Corrupt(Suspect::Unlisted(_)) => {
                vec![disarm("if that member was replaced, run")]
            }
            StoreProblem::Corrupt(Suspect::Unknown) => {
                vec![compare("compare them"), disarm("replace the wrong ones, and then run")]
            }
            StoreProblem::NoSpace { shortage, is_manual } => {
                shortage.remedies(*is_manual, retention)
            }
            StoreProblem::SlowDisk(_) => vec![Remedy::say(
                "look with `iostat -x 1` for what else uses the disk, or move the data to a faster \
                 one",
            )],
            StoreProblem::DoubtfulVoter(nodes) => nodes
                .iter()
                .map(|node| Remedy::replace(format!("give {node} a new member"), node))
                .collect(),
            StoreProblem::OpenV2Api => vec![Remedy::edit_spec(
                "move those keys to v3 and set enable-v2 to false, or accept this with true",
            )],
            StoreProblem::Fenced => vec![Remedy::say(
                "do not disarm it; once that standby is promoted, stop this cluster",
            )],
            StoreProblem::QuotaNearlyFull => {
                vec![find_cause(), Remedy::edit_spec(RAISE), compact(), keep_less(retention)]
            }
            StoreProblem::VolumeNearlyFull(_) | StoreProblem::NoRoomForSnapshot(_) => {
                vec![Remedy::say(ENLARGE), compact(), keep_less(retention)]
            }
        }
    }
}

const RAISE: &str = "raise spec.options.quotaBackendBytes";
const ENLARGE: &str = "enlarge the volumes or free other space on them";

/// The answer to any read has the present revision, and a read is allowed during an alarm.
pub(crate) fn compact() -> Remedy {
    let line = r#"etcdctl compaction --physical "$(etcdctl get health -w fields | awk '/"Revision"/ {print $3}')""#;
    Remedy::run("or delete keys, and discard the history", Command::Etcdctl(line.to_owned()))
}

fn keep_less(retention: Option<&str>) -> Remedy {
    match retention {
        Some(value) => Remedy::edit_spec(format!(
            "auto-compaction-retention keeps {value} of history; shorten it, so that the quota does not fill again"
        )),
        None => Remedy::say(
            "unless kube-apiserver is the client, the setting auto-compaction-retention compacts regularly",
        ),
    }
}

pub(crate) fn find_cause() -> Remedy {
    Remedy::run("see what fills it", Command::Top)
}

impl Shortage {
    fn remedies(&self, is_manual: bool, retention: Option<&str>) -> Vec<Remedy> {
        // The quota of an upstream etcd counts its whole file, which only a defragmentation shrinks.
        let disarm = |text: &str| {
            let line = "etcdctl defrag --cluster && etcdctl alarm disarm";
            Remedy::run(text, Command::Etcdctl(line.to_owned()))
        };
        // Whether a defragmentation is safe is known only once there is room.
        let end = Remedy::say(if is_manual {
            "then this status says how to end the alarm"
        } else {
            "then Quorate ends the alarm"
        });
        match self {
            Shortage::Quota => {
                vec![find_cause(), Remedy::edit_spec(RAISE), compact(), end, keep_less(retention)]
            }
            Shortage::Volumes(_) => {
                vec![Remedy::say(format!("stop clients that retry their puts, and {ENLARGE}")), end]
            }
            Shortage::Defragmentation(risk) => {
                vec![Remedy::edit_spec(format!("{risk}, or {RAISE}"))]
            }
            Shortage::Over if is_manual => {
                vec![disarm("run"), Remedy::edit_spec(format!("if the alarm returns, {RAISE}"))]
            }
            Shortage::Over => vec![
                Remedy::say("Quorate ends the alarm once all members are healthy"),
                disarm("if it does not, run"),
            ],
        }
    }
}

impl fmt::Display for StoreProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem().render(&Platform::default()).fmt(f)
    }
}

fn find_etcd_warning(view: &ClusterView<'_>) -> Option<StoreProblem> {
    let doubtful = view.members_with_nodes().filter(|(.., it)| it.etcd.vote == Vote::Doubtful);
    let doubtful: Vec<_> = doubtful.map(|(_, name, _)| name.clone()).collect();
    let is_open = view.members_with_nodes().any(|(.., it)| it.etcd.v2_api == V2Api::KeptForKeys);
    (!doubtful.is_empty())
        .then_some(StoreProblem::DoubtfulVoter(doubtful))
        .or(is_open.then_some(StoreProblem::OpenV2Api))
}

fn find_shortage(view: &ClusterView<'_>) -> Shortage {
    if view.lacks_room_on_volumes() {
        return Shortage::Volumes(view.voters_as_full_as(Fullness::Tight));
    }
    if view.uses_more_than(ROOM_PERCENT) {
        return Shortage::Quota;
    }
    let mut too_large =
        view.observed.stores.iter().filter(|(node, it)| view.is_near_quota(node, it));
    let risk = too_large.find_map(|(node, it)| view.defragmentation_risk(node, it));
    risk.map_or(Shortage::Over, Shortage::Defragmentation)
}

/// `etcdctl alarm disarm` ends all alarms, so it is advised only once no suspect is left.
fn find_suspect(view: &ClusterView<'_>, suspects: &[Option<MemberId>]) -> Suspect {
    let mut listed = view.members().filter(|it| suspects.contains(&Some(it.id)));
    if let Some(node) = listed.find_map(|it| view.node_of(it)) {
        return Suspect::Node(node.clone());
    }
    let unlisted = suspects.iter().map(|it| it.filter(|id| !view.is_listed(*id)));
    unlisted.collect::<Option<_>>().map_or(Suspect::Unknown, Suspect::Unlisted)
}
