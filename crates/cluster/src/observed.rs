//! What was read of a cluster and its nodes at one time. Any part may be unknown, because its
//! source did not answer.
//!
//! No rule of the planner treats unknown as empty (safety 5-8).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::moves::MoveStatus;
use super::rollout::ObservedRollout;
use super::{
    ClusterRecord, DataOwner, Disk, Exit, FoundingId, MemberId, MemberList, NodeName,
    ObservedStore, ObservedUpkeep, Role, Timestamp, quorum,
};

/// The result of reading from one source, such as a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReadResult<T> {
    /// The source answered with this value.
    Known(T),
    /// The source timed out, refused the connection or answered in part; the sentence says which.
    Unknown(String),
    /// The source answered that this client is not authorised. Another try would not help: a person
    /// has to change the permissions (safety 5).
    Refused(CallRefusal),
}

/// Why a member refuses the reconciler's calls. `Display` has the answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallRefusal {
    /// What has to be corrected.
    pub kind: RefusalKind,
    /// The refusal in words.
    pub answer: String,
}

/// At which point a member refuses a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusalKind {
    /// One side does not accept the other's certificate.
    Tls,
    /// The password of root is wrong.
    WrongPassword,
    /// A member that has a quorum takes too long to check the password.
    SlowLogin,
    /// The URL has `http://` and the port has TLS, or the other way round.
    WrongScheme,
    /// The caller is not logged in as root.
    NotRoot,
    /// The network lets no call through, although the platform sees a quorum of the members work.
    Unreachable,
}

impl RefusalKind {
    /// What helps against [`RefusalKind::SlowLogin`], whoever runs the members.
    pub const SLOW_LOGIN_FIX: &str = "take load off the members' CPUs, or lower their --bcrypt-cost \
        and set the password again; a client certificate of root needs no login";
}

impl std::fmt::Display for CallRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.answer)
    }
}

impl<T> ReadResult<T> {
    /// Whether the source is out of reach, and works all the same.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, ReadResult::Refused(CallRefusal { kind: RefusalKind::Unreachable, .. }))
    }
    /// The value, if the source answered with one.
    pub fn known(&self) -> Option<&T> {
        match self {
            ReadResult::Known(value) => Some(value),
            ReadResult::Unknown(_) | ReadResult::Refused(_) => None,
        }
    }
}

/// All that the planner knows about the present state of a cluster. It may be out of date when the
/// planned step is carried out (safety 6).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Observed {
    /// When the observation was made.
    pub now: Timestamp,
    /// What was recorded earlier, such as how the cluster was founded.
    pub record: ClusterRecord,
    /// The member list. It is known only if a quorum has confirmed it.
    pub members: ReadResult<MemberList>,
    /// When each present member was first seen in the member list. A member without an entry counts
    /// as first seen `now`. These times are lost when `quorate up` or the operator restarts (safety
    /// 8).
    pub first_seen: BTreeMap<MemberId, Timestamp>,
    /// All nodes of the cluster, including those that the spec no longer has.
    pub nodes: BTreeMap<NodeName, ObservedNode>,
    /// The stores of the nodes whose members answer and know a leader. Only the upkeep depends on
    /// them, so an alarm never blocks its own remedy.
    pub stores: BTreeMap<NodeName, ObservedStore>,
    /// The volumes of the nodes, and the recent upkeep.
    pub upkeep: ObservedUpkeep,
    /// The change of the program or the settings that is under way, or has failed.
    pub rollout: ObservedRollout,
    /// Whether no quorum has answered for [`LASTING_OUTAGE_SECONDS`], in which no node has got any
    /// further with reading its data. Nodes that restart in a loop do not postpone this.
    pub is_outage_lasting: bool,
}

impl Observed {
    /// Whether too few members have answered for a quorum. A command then asks again and waits longer,
    /// because a false report of a lost quorum sends a person to `quorate recover`.
    pub fn are_most_silent(&self) -> bool {
        let answering = self.nodes.values().filter(|it| it.health.member().is_some());
        answering.count() < quorum(self.nodes.len())
    }

    /// Whether members have stalled, and the voters that work are no quorum. Reads may then still
    /// succeed, but nothing is committed. Without a member list, each node counts as a voter, and as
    /// working unless it has stalled.
    pub fn is_stalled_below_quorum(&self) -> bool {
        let stalled = self.nodes.values().filter(|node| node.health.is_stalled()).count();
        let list = match &self.members {
            _ if stalled == 0 => return false,
            ReadResult::Refused(_) => return false,
            ReadResult::Unknown(_) => return self.nodes.len() - stalled < quorum(self.nodes.len()),
            ReadResult::Known(list) => list,
        };

        let voters = list.members.iter().filter(|it| it.role == Role::Voter).count();
        let works = |it: &&ObservedNode| {
            matches!(it.health, Health::Answers { role: Role::Voter, has_leader: true, .. })
        };
        self.nodes.values().filter(works).count() < quorum(voters)
    }

    /// The state of a move as the leader reports it, which knows most problems, or else as any member
    /// does. A member whose relay fails comes first, because only it knows that.
    pub fn move_status(&self) -> Option<&MoveStatus> {
        self.members.known()?;

        let (_, store) = self.stores.iter().max_by_key(|(name, store)| {
            let status = store.moves.as_deref();
            let failing_relay = status.filter(|status| status.relays && status.problem.is_some());
            (failing_relay.map(|status| status.lacks_source), self.runs_leader(name))
        })?;
        store.moves.as_deref()
    }

    /// The names of the nodes in order, except that the leader's is the last.
    pub fn nodes_with_leader_last(&self) -> Vec<NodeName> {
        let mut names: Vec<NodeName> = self.nodes.keys().cloned().collect();
        names.sort_by_key(|name| self.runs_leader(name));
        names
    }

    fn runs_leader(&self, name: &NodeName) -> bool {
        let leader = self.members.known().and_then(|list| list.leader);
        let health = self.nodes.get(name).map(|node| node.health);
        matches!(health, Some(Health::Answers { member, .. }) if Some(member) == leader)
    }
}

/// After this time without a quorum, nodes no longer count as starting (safety 44).
pub const LASTING_OUTAGE_SECONDS: u64 = 60;

/// The state of one node when it was last observed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "facts that do not depend on each other")]
pub struct ObservedNode {
    /// Whether the node's process runs.
    pub process: Process,
    /// Since when the process has been seen in this state. The time begins again when the state
    /// changes, when a node that is still preparing makes progress, and when `quorate up` or the
    /// operator restarts.
    pub process_since: Timestamp,
    /// Whether the node is preparing only because its pod has no machine, as during a drain.
    pub awaits_machine: bool,
    /// Since when the reconciler has been unable to connect to a member that its platform sees working.
    pub unreachable_since: Option<Timestamp>,
    /// What the node's data directory holds. For a stopped node this is read from the log, for a
    /// running one it is what the engine was started from.
    pub disk: Disk,
    /// Which member was last started on this node, whatever the data directory holds now. This is
    /// read from the stamp, a file in the node's home that is written before an engine's first
    /// start. If there is a stamp and the data directory is empty, the data was lost. Without a
    /// stamp, there may never have been any.
    pub stamp: Option<DataOwner>,
    /// The founding, the recorded decision to create a cluster, in which the node has promised to
    /// take part. `None` once its engine has run. With this promise, a node that ended too early
    /// may be started for the founding again (safety 2). Always `None` on Kubernetes, where the
    /// kubelet restarts such a node.
    pub promised: Option<FoundingId>,
    /// What the node's member answers to a Status call.
    pub health: Health,
    /// Since when the node has been seen as unhealthy; `None` while it is healthy. The time begins
    /// again when `quorate up` or the operator restarts (safety 8).
    pub unhealthy_since: Option<Timestamp>,
    /// How the node's last process ended; `None` if none has ended, or if the node was started
    /// since. For a running node, the reason why its engine cannot begin to serve, if it reports
    /// one.
    pub exit: Option<Exit>,
    /// Whether the node has reported that its data directory was deleted while the engine was
    /// running, or its volume claim was deleted (safety 10).
    pub data_gone: bool,
    /// What the running node has found in the data of its upstream etcd.
    pub etcd: super::EtcdFindings,
    /// The peer URL with which it was last started, if it ever was. For a node that the spec no
    /// longer has, this tells which member it runs.
    pub peer_url: Option<String>,
    /// Whether the node was last started with another configuration than the spec gives now. The
    /// `initial-*` settings are not compared, because they have an effect only on a first start.
    pub outdated: bool,
    /// Whether the node was last started with a binary, an image or settings with which it has not
    /// served yet, or not for long enough (safety 43, 49).
    pub on_trial: bool,
    /// Why the engine with which the node would be started now cannot run in this cluster (safety
    /// 42). Always `None` on Kubernetes, where only a start shows the version of an image.
    pub engine_refusal: Option<String>,
}

impl ObservedNode {
    /// A member that somebody else runs. Its process and its data are not known, only its answer.
    pub fn external(owner: DataOwner, health: Health) -> ObservedNode {
        ObservedNode {
            process: Process::Running { supervised: true },
            process_since: Timestamp::default(),
            awaits_machine: false,
            unreachable_since: None,
            disk: Disk::Unknown(String::new()),
            stamp: Some(owner),
            promised: None,
            health,
            unhealthy_since: None,
            exit: None,
            data_gone: false,
            etcd: super::EtcdFindings::default(),
            peer_url: None,
            outdated: false,
            on_trial: false,
            engine_refusal: None,
        }
    }
}

/// Whether a node's process runs. The process holds the lock in the node's home directory as long
/// as it runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Process {
    /// The state could not be read; the sentence says why.
    Unknown(String),
    /// The lock is free, so no process of the node runs.
    Stopped,
    /// `quorate node` runs, but has not started its engine yet. When a cluster is created, each
    /// node waits in this state until all others have confirmed that they are empty too.
    Preparing,
    /// The engine runs.
    Running {
        /// False if `quorate node` has ended or is frozen, and only its engine still works. The
        /// member still votes, but if it ended or lost its data, this would not be reported.
        supervised: bool,
    },
}

/// What a node's member answers to a Status call on its own endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Health {
    /// The node does not run, so it was not asked.
    NotAsked,
    /// The node was asked, and did not answer in time.
    Silent,
    /// The node answered, but its member has stopped storing entries, usually because its disk hangs.
    Stalled {
        /// The member that answered.
        member: MemberId,
        /// Whether it may just be waiting for a snapshot, which shows no progress until it is complete.
        may_need_snapshot: bool,
    },
    /// The node answered, and its member is not known to have stalled.
    Answers {
        /// The member that answered.
        member: MemberId,
        /// The role that the member reports for itself (safety 7).
        role: Role,
        /// Whether the member knows a leader, or is the leader.
        has_leader: bool,
        /// Whether the member's applied index is at least 0.9 of the highest Raft index that any
        /// member reports. This is etcd's own condition for promoting a learner.
        caught_up: bool,
        /// When the member's applied index was last seen to grow. Until then, when the member was
        /// first seen.
        progress_at: Timestamp,
    },
}

impl Health {
    /// Whether the member answers, knows a leader and has not stalled.
    pub fn has_leader(self) -> bool {
        matches!(self, Health::Answers { has_leader: true, .. })
    }

    /// Whether the member answers, but has stopped storing entries.
    pub fn is_stalled(self) -> bool {
        matches!(self, Health::Stalled { .. })
    }

    /// The member that has answered, whether or not it has stalled.
    pub fn member(self) -> Option<MemberId> {
        match self {
            Health::Answers { member, .. } | Health::Stalled { member, .. } => Some(member),
            Health::NotAsked | Health::Silent => None,
        }
    }
}
