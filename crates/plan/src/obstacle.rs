//! Every reason why a cluster can be blocked, with its text and with what a person can do.

use std::fmt;

use quorate_cluster::{CallRefusal, Evidence, ExitKind, MemberId, NodeName, RefusalKind};

use super::report::{Command, Platform, Problem, ProblemKind, Remedy};

/// Why a cluster is blocked, see [`Step::Blocked`](super::Step::Blocked).
///
/// Each variant has the data that its text needs, and nothing else, so that two obstacles are equal
/// if a person reads the same of both. `Display` is [`Obstacle::describe`] for one machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Obstacle {
    /// A node is to be at a peer URL that another member has (safety 20).
    AddressTaken {
        /// The node.
        node: NodeName,
        /// The peer URL that it is to have.
        peer_url: String,
        /// The member that has this URL.
        holder: MemberId,
    },
    /// An upgrade waits for backups that fail for this reason (safety 49).
    BackupRequired(String),
    /// All members serve, but the spec asks for a change that has failed (safety 49).
    CanaryFailed {
        /// The node on which it has failed.
        node: NodeName,
        /// How it has failed.
        detail: String,
        /// Whether that node runs as before the change.
        is_rolled_back: bool,
    },
    /// A node fails with a binary, an image or settings with which it has never served (safety 43).
    ChangeFailed {
        /// The node.
        node: NodeName,
        /// How it fails.
        detail: String,
    },
    /// The engine of a node runs, and its peers reject it as a member of another cluster.
    ClusterIdMismatch {
        /// The node.
        node: NodeName,
        /// What the engine reported.
        detail: String,
    },
    /// The logs of two nodes were damaged at almost the same time (safety 9).
    DamageTwice {
        /// The node whose member would have to be replaced.
        node: NodeName,
        /// The other node.
        other: NodeName,
    },
    /// A voter is neither restarted nor replaced, because the installed engine cannot run (safety 42).
    EngineRefused {
        /// The node.
        node: NodeName,
        /// Why the engine cannot run in this cluster.
        detail: String,
    },
    /// A voter is neither restarted nor replaced, because its next pod would be refused (safety 14).
    PodRefused {
        /// The node.
        node: NodeName,
        /// The API server's answer to a dry run.
        detail: String,
    },
    /// A node has data that must not be moved (safety 13).
    ForeignData {
        /// The node.
        node: NodeName,
        /// What the data is, such as `data of cluster c1, which is not this one (c2)`.
        data: String,
    },
    /// A member that has started belongs to no known node (safety 19).
    ForeignMember {
        /// The member.
        member: MemberId,
        /// Its name in the member list.
        name: String,
    },
    /// The keys of the members differ, and it is not known whose are right (safety 50).
    KeysDiffer,
    /// Several learners of a node in a row made no progress (safety 18).
    LearnerStuck {
        /// The node.
        node: NodeName,
        /// Its present learner.
        learner: MemberId,
        /// The number of learners that were removed before this one.
        removed: u64,
    },
    /// A majority of the members would start at new addresses (safety 20). These are their nodes.
    MajorityMoved(Vec<NodeName>),
    /// There is no record, and these nodes have data of different clusters or foundings.
    MixedHomes(Vec<NodeName>),
    /// A person asked to replace the only voter, which this node runs (safety 14).
    OnlyVoter(NodeName),
    /// No quorum answers, although enough nodes are left for one.
    QuorumLost {
        /// Why the member list is unknown.
        cause: String,
        /// The state of every node.
        nodes: String,
        /// The nodes that run and do not answer.
        silent: Vec<NodeName>,
        /// The nodes that can still be part of a quorum.
        left: Vec<NodeName>,
        /// Whether the only member has its data and has not failed, so that it may just be slow.
        is_slow_start: bool,
    },
    /// The reconciler cannot connect to the members of these nodes, which their platform sees working.
    MembersUnreachable(Vec<NodeName>),
    /// The members refuse to be read from (safety 5).
    ReadRefused(CallRefusal),
    /// Another host has recovered the cluster, and this host cannot join that without losing data
    /// (safety 35). Only the agents of several hosts report this.
    RecoveredElsewhere {
        /// A node of the recovered cluster.
        node: NodeName,
        /// Why this host does not join.
        cause: String,
    },
    /// What is left cannot become a quorum.
    RecoveryRequired(Loss),
    /// The spec would end the relay of a standby that is not promoted, so the relay goes on (safety 52).
    RelayInUse,
    /// A node needs a new member, and the spec permits that only if a person asks for it.
    RemediationDisabled {
        /// The node.
        node: NodeName,
        /// What happened to its member.
        cause: MemberLoss,
    },
    /// A node does not start, for a reason that a person has to remove (safety 9).
    StartRefused {
        /// The node.
        node: NodeName,
        /// The reason for which its last process ended.
        exit: ExitKind,
        /// The details of that reason.
        detail: String,
    },
    /// A voter has to be stopped or removed, the others are too few without it, and none of the
    /// unhealthy ones will recover without a person (safety 14).
    TooFewHealthy {
        /// The node of that voter, or its ID if it has none.
        voter: String,
        /// The number of the other voters that are healthy.
        healthy: usize,
        /// The number of the other voters.
        others: usize,
        /// The nodes or IDs of the other voters that are not healthy.
        unhealthy: Vec<String>,
    },
    /// This node has to be restarted, and a cluster of two cannot do without one of them.
    TooFewVoters(NodeName),
    /// The member of a node was replaced too often in a day (safety 11).
    TooManyReplacements {
        /// The node.
        node: NodeName,
        /// The number of replacements.
        times: u64,
        /// The evidence to replace its member once more.
        evidence: Evidence,
    },
    /// Several volumes were deleted at almost the same time (safety 9).
    VolumesDeleted {
        /// The node whose member would have to be replaced.
        node: NodeName,
        /// The names of the volumes.
        volumes: Vec<String>,
    },
    /// The spec would make a standby more open than its source, so its TLS stays as it is (safety 52).
    WeakerThanSource,
    /// `spec.standby` was removed before anything was copied.
    StandbyRemoved,
}

const ALLOW_OPERATOR: &str = "nothing is stopped or replaced for that; let the operator's pods reach the members in all network policies and firewalls";

/// What was lost, see [`Obstacle::RecoveryRequired`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Loss {
    /// So many nodes have lost their data that the others are no quorum. The text has the state of
    /// every node.
    Quorum(String),
    /// The only voter.
    OnlyVoter {
        /// The node that runs it.
        node: NodeName,
        /// The evidence that it is lost.
        evidence: Evidence,
    },
}

/// Why a node needs a new member, see [`Obstacle::RemediationDisabled`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberLoss {
    /// There is this evidence to replace its present member.
    Evidence(Evidence),
    /// Its last member, which is this one, is no longer in the list.
    Removed(MemberId),
}

/// Defines [`Obstacle::ALL_REASONS`] and [`Obstacle::kind`] from the names of all variants, each of
/// which is a [`ProblemKind`] too. The `match` does not compile if one is missing.
macro_rules! reasons {
    ($($variant:ident),+ $(,)?) => {
        impl Obstacle {
            /// What [`Obstacle::reason`] can return.
            pub const ALL_REASONS: &[&str] = &[$(stringify!($variant)),+];

            /// The kind of problem that it is.
            pub fn kind(&self) -> ProblemKind {
                match self {
                    $(Obstacle::$variant { .. } => ProblemKind::$variant),+
                }
            }
        }
    };
}

reasons!(
    AddressTaken,
    BackupRequired,
    CanaryFailed,
    ChangeFailed,
    ClusterIdMismatch,
    DamageTwice,
    EngineRefused,
    ForeignData,
    ForeignMember,
    KeysDiffer,
    LearnerStuck,
    MajorityMoved,
    MembersUnreachable,
    MixedHomes,
    OnlyVoter,
    PodRefused,
    QuorumLost,
    ReadRefused,
    RecoveredElsewhere,
    RecoveryRequired,
    RelayInUse,
    RemediationDisabled,
    StandbyRemoved,
    StartRefused,
    TooFewHealthy,
    TooFewVoters,
    TooManyReplacements,
    VolumesDeleted,
    WeakerThanSource,
);

impl Obstacle {
    /// The reason as one word, such as `RecoveryRequired`.
    pub fn reason(&self) -> &'static str {
        self.kind().reason()
    }

    /// The obstacle as a problem of the report.
    pub fn problem(&self) -> Problem {
        let (node, remedies) = (self.node().cloned(), self.remedies());
        Problem { node, remedies, ..Problem::new(self.kind(), self.message()) }
    }

    /// The whole text: what was observed, the reason in one word, and what a person can do.
    pub fn describe(&self, platform: &Platform) -> String {
        let view = self.problem().render(platform);
        format!("{} ({}); {}", view.cause, view.reason, view.advice())
    }

    /// The node that it is about, if there is exactly one.
    fn node(&self) -> Option<&NodeName> {
        match self {
            Obstacle::AddressTaken { node, .. }
            | Obstacle::CanaryFailed { node, .. }
            | Obstacle::ChangeFailed { node, .. }
            | Obstacle::ClusterIdMismatch { node, .. }
            | Obstacle::DamageTwice { node, .. }
            | Obstacle::EngineRefused { node, .. }
            | Obstacle::PodRefused { node, .. }
            | Obstacle::ForeignData { node, .. }
            | Obstacle::LearnerStuck { node, .. }
            | Obstacle::OnlyVoter(node)
            | Obstacle::RecoveryRequired(Loss::OnlyVoter { node, .. })
            | Obstacle::RemediationDisabled { node, .. }
            | Obstacle::StartRefused { node, .. }
            | Obstacle::TooManyReplacements { node, .. }
            | Obstacle::VolumesDeleted { node, .. } => Some(node),
            _ => None,
        }
    }

    /// What was observed, in one sentence.
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn message(&self) -> String {
        match self {
            Obstacle::AddressTaken { node, peer_url, holder } => {
                format!("{node} is to be at {peer_url}, which member {holder} has")
            }
            Obstacle::BackupRequired(why) => {
                format!("the upgrade has not begun, because the backups fail: {why}")
            }
            Obstacle::CanaryFailed { node, detail, is_rolled_back } => {
                let what = if *is_rolled_back { "was rolled back" } else { "has stopped" };
                format!("the last change {what}, because {node} has failed with it: {detail}")
            }
            Obstacle::ChangeFailed { node, detail } => format!(
                "{node} has been failing since its binary, image or settings were changed, and keeps \
                 its member and its data: {detail}"
            ),
            Obstacle::EngineRefused { node, detail } => {
                format!("{node} is left running, because the installed engine is refused: {detail}")
            }
            Obstacle::PodRefused { node, detail } => {
                format!("{node} is left running, because its next pod would be refused: {detail}")
            }
            Obstacle::ClusterIdMismatch { node, detail } => {
                format!("{node} runs, but its peers reject it: {detail}")
            }
            Obstacle::DamageTwice { node, other } => format!(
                "the logs of {node} and {other} were damaged within 10 minutes of each other, \
                 which looks like a bad binary rather than two bad disks"
            ),
            Obstacle::ForeignData { node, data } => {
                format!("{node} holds {data}: it is left alone")
            }
            Obstacle::ForeignMember { member, name } => format!(
                "member {member} ({name}) is in the list and runs on none of this cluster's nodes"
            ),
            Obstacle::KeysDiffer => {
                "the keys of the members differ, and it is not known whose are right".into()
            }
            Obstacle::LearnerStuck { node, learner, removed } => format!(
                "the learner {learner} of {node} makes no progress, like {removed} before it"
            ),
            Obstacle::MajorityMoved(nodes) => format!(
                "{} would start at new addresses, where the others do not look",
                comma_separated(nodes)
            ),
            Obstacle::MixedHomes(nodes) => {
                format!("{} hold data of different clusters or bootstraps", comma_separated(nodes))
            }
            Obstacle::OnlyVoter(node) => {
                format!("{node} runs the only voter, so its data is the only copy: not replaced")
            }
            Obstacle::QuorumLost { cause, nodes, .. } => {
                format!("no quorum answers ({cause}); {nodes}")
            }
            Obstacle::MembersUnreachable(nodes) => format!("the operator cannot connect to {}, although Kubernetes calls the pods ready or the leader hears them", comma_separated(nodes)),
Obstacle::StandbyRemoved => "spec.standby was removed before the first copy, so the cluster stays closed: it has neither the keys nor the users of the source".into(),
Obstacle::ReadRefused(answer) => {
                format!("the members answer, and refuse to be asked: {answer}")
            }
            Obstacle::RecoveredElsewhere { node, cause } => {
                format!("{node} runs a recovered cluster, which this host does not join: {cause}")
            }
            Obstacle::RecoveryRequired(Loss::Quorum(nodes)) => {
                format!("the quorum is lost, and what is left stays as it is; {nodes}")
            }
            Obstacle::RecoveryRequired(Loss::OnlyVoter { node, evidence }) => {
                format!("{node} runs the only voter, and it is lost ({evidence})")
            }
            Obstacle::RelayInUse => {
                "the spec has no relay any more, but clients may use it, so it goes on".into()
            }
            Obstacle::WeakerThanSource => {
                "the spec is not followed, because it would let in those whom the source refuses"
                    .into()
            }
            Obstacle::RemediationDisabled { node, cause: MemberLoss::Evidence(evidence) } => {
                format!("{node} needs a new member ({evidence}), and remediation is off")
            }
            Obstacle::RemediationDisabled { node, cause: MemberLoss::Removed(member) } => format!(
                "{node} ran member {member}, which is no longer in the member list, and \
                 remediation is off"
            ),
            Obstacle::StartRefused { node, exit, detail } => {
                format!("{node} does not start ({exit}): {detail}")
            }
            Obstacle::TooFewHealthy { voter, healthy, others, .. } => format!(
                "{voter} can only go while the others hold a quorum and nothing else is under \
                 way; {healthy} of {others} are healthy"
            ),
            Obstacle::TooFewVoters(node) => {
                format!("{node} is to be restarted, and a cluster of two cannot spare one")
            }
            Obstacle::TooManyReplacements { node, times, evidence } => {
                format!("{node} was replaced {times} times in a day and is lost again ({evidence})")
            }
            Obstacle::VolumesDeleted { node, volumes } => format!(
                "the volumes {} were deleted within 10 minutes, and not by Quorate: {node} keeps \
                 its member, and nothing is stopped that still has data",
                comma_separated(volumes)
            ),
        }
    }

    /// What a person can do, in the order in which to try it.
    #[allow(clippy::too_many_lines, reason = "a table")]
    fn remedies(&self) -> Vec<Remedy> {
        let recover = |text: &str| Remedy::run(text, Command::Recover);
        let etcdctl = |text: &str, arguments: &str| {
            Remedy::run(text, Command::Etcdctl(format!("etcdctl {arguments}")))
        };
        match self {
            Obstacle::AddressTaken { .. } => vec![Remedy::edit_spec(
                "addresses cannot be swapped in one go: move one to a free address first",
            )],
            Obstacle::BackupRequired(_) => vec![Remedy::edit_spec(
                "repair the backups, or set spec.rollout.waitForBackup to false",
            )],
            Obstacle::CanaryFailed { .. } => vec![Remedy::edit_spec(
                "correct the change or take it back; to try it again, give \
                 spec.rollout.restartedAt a new value",
            )],
            Obstacle::ChangeFailed { node, .. } => vec![
                Remedy::edit_spec("unless it is rolled back in a moment, take the change back"),
                Remedy::replace("if its data or its machine is the cause, say", node),
            ],
            Obstacle::EngineRefused { node, .. } => vec![Remedy::say(format!(
                "correct the binary on the host of {node}, which cannot start until then"
            ))],
            Obstacle::PodRefused { .. } => vec![Remedy::edit_spec(
                "correct the spec, create what it names, or change the quota or policy",
            )],
            Obstacle::ClusterIdMismatch { node, .. } => vec![
                Remedy::run(
                    format!("look at whose data {node} has"),
                    Command::InspectData(Some(node.clone())),
                ),
                Remedy::replace("to give it a new member, say", node),
            ],
            Obstacle::DamageTwice { node, .. }
            | Obstacle::LearnerStuck { node, .. }
            | Obstacle::RemediationDisabled { node, .. }
            | Obstacle::TooManyReplacements { node, .. } => {
                vec![Remedy::read_log(node), Remedy::replace("then say", node)]
            }
            Obstacle::ForeignData { node, .. } => vec![Remedy::MoveForeignData(Some(node.clone()))],
            Obstacle::ForeignMember { member, .. } => vec![etcdctl(
                "add its node to the spec, or remove it",
                &format!("member remove {member}"),
            )],
            Obstacle::KeysDiffer => vec![
                etcdctl("compare their keys", "endpoint hashkv --cluster"),
                Remedy::say("move the leadership to a right one, and replace each wrong one"),
            ],
            Obstacle::MajorityMoved(_) => vec![Remedy::edit_spec(
                "put the old addresses back, start, then change one at a time",
            )],
            Obstacle::MixedHomes(_) => vec![Remedy::MoveForeignData(None)],
            Obstacle::OnlyVoter(_) => {
                vec![Remedy::run("scale to 3 nodes first", Command::Scale(3))]
            }
            Obstacle::QuorumLost { is_slow_start: true, left, silent, .. } => {
                let hung = (!silent.is_empty()).then(|| Remedy::EndHungMembers(silent.clone()));
                left.iter().flat_map(Remedy::for_slow_start).chain(hung).collect()
            }
            Obstacle::QuorumLost { silent, left, .. } if silent.is_empty() => {
                let logs = left.first().map_or(Command::Status, |it| Command::Log(it.clone()));
                vec![
                    Remedy::run("look at the logs of those that are left", logs),
                    Remedy::say("if an address was changed, put the old one back"),
                    recover("if they cannot be made to run, see what is left with"),
                ]
            }
            Obstacle::QuorumLost { silent, .. } => vec![
                Remedy::EndHungMembers(silent.clone()),
                recover("if most data is gone for good, see what is left with"),
            ],
            Obstacle::MembersUnreachable(_) => {
                vec![Remedy::run(ALLOW_OPERATOR, Command::NetworkPolicies)]
            }
            Obstacle::StandbyRemoved => vec![
                Remedy::edit_spec("put spec.standby back"),
                Remedy::say("if you want an empty cluster, delete this one and create it again"),
            ],
            Obstacle::ReadRefused(refusal) => vec![match refusal.kind {
                RefusalKind::Tls => Remedy::say(
                    "renew or correct the certificates at the issuer in spec.tls, and check the \
                     clocks",
                ),
                RefusalKind::Unreachable => Remedy::run(ALLOW_OPERATOR, Command::NetworkPolicies),
                RefusalKind::WrongPassword => Remedy::say(
                    "write root's password into the file of spec.hosts.rootPasswordFile, on every \
                     host",
                ),
                RefusalKind::NotRoot => etcdctl(
                    "quorate logs in as root with a client certificate; without spec.tls, turn \
                     authentication off first",
                    "--user root auth disable",
                ),
            }],
            Obstacle::RecoveredElsewhere { node, .. } => vec![
                Remedy::say("choose the cluster to keep (docs/recover.md)"),
                Remedy::run(
                    format!("for that of {node}, set this host's data aside with"),
                    Command::JoinRecovered(node.clone()),
                ),
            ],
            Obstacle::RecoveryRequired(Loss::Quorum(_)) => vec![
                Remedy::BringBackData,
                Remedy::say(
                    "if data counts as damaged since a change of version, put back the version of \
                     quorate that ran last: it is looked at again every minute",
                ),
                recover("or see what a recovery or a salvage would lose with"),
            ],
            Obstacle::RecoveryRequired(Loss::OnlyVoter { .. }) => vec![
                etcdctl("if it still serves, save its keys now", "snapshot save keys.db"),
                recover("then see what is left with"),
            ],
            Obstacle::RelayInUse => vec![Remedy::edit_spec(
                "put spec.standby back as it was; to end the relay, point the clients at the source, \
                 and give spec.standby clients: ReadOnly and endRelay: true",
            )],
            Obstacle::WeakerThanSource => vec![Remedy::edit_spec(
                "take the change back, require certificates in spec.tls, or set spec.standby.allowWeakerProtection",
            )],
            Obstacle::StartRefused { exit: ExitKind::BadConfig, .. } => vec![
                Remedy::edit_spec("correct the spec, and the node is started again at once"),
                Remedy::say("another binary is tried within a minute"),
            ],
            Obstacle::StartRefused { node, .. } => {
                vec![Remedy::read_log(node), Remedy::say("it is tried again every minute")]
            }
            Obstacle::TooFewHealthy { unhealthy, .. } => {
                let nodes: Vec<_> = unhealthy.iter().cloned().map(NodeName).collect();
                let logs = nodes.iter().take(1).map(Remedy::read_log).collect();
                let start = format!(
                    "bring {} back, and start what is not ours",
                    comma_separated(unhealthy)
                );
                [vec![Remedy::say(start)], logs, vec![Remedy::EndHungMembers(nodes)]].concat()
            }
            Obstacle::TooFewVoters(_) => vec![Remedy::run("scale to 3 nodes", Command::Scale(3))],
            Obstacle::VolumesDeleted { node, .. } => vec![
                Remedy::say("find out who deletes them, and end it"),
                Remedy::replace("then say", node),
                Remedy::say("left alone, it goes on by itself after 10 minutes"),
            ],
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&Platform::default()))
    }
}

/// The names, separated by commas.
pub(super) fn comma_separated<T: ToString>(names: &[T]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
