//! Why a cluster refuses writes although it has a quorum, or soon will (safety 46).
//!
//! The texts have no figure that changes with each write, because each new text is an Event.

use std::collections::BTreeSet;
use std::fmt;

use quorate_cluster::{Alarm, MemberId, NodeName, Observed, ObservedStore, Wanted};

use super::obstacle::comma_separated;
use super::view::ClusterView;

/// The quota of both engines if none is set (`DefaultQuotaBytes` in etcd's `storage/quota.go`).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// From this share of the quota on, a store counts as nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;

/// A problem of the key-value store. `Display` has the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreProblem {
    /// The alarm `CORRUPT` is active.
    Corrupt(Suspect),
    /// The alarm `NOSPACE` is active.
    NoSpace {
        /// Whether enough has been compacted since, or the quota was raised.
        has_room: bool,
    },
    /// Writes are still accepted.
    QuotaNearlyFull,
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
    /// What [`StoreProblem::reason`] can return.
    pub const ALL_REASONS: [&str; 3] = ["Corrupt", "NoSpace", "QuotaNearlyFull"];

    /// The most severe problem that a member reports. Without a quorum, none is known.
    pub fn find(wanted: &Wanted, observed: &Observed) -> Option<StoreProblem> {
        let view = ClusterView::new(wanted, observed, observed.members.known()?);
        let alarms: BTreeSet<_> = observed.stores.values().flat_map(|it| &it.alarms).collect();
        let has_room = !observed.stores.values().any(|it| is_nearly_full(wanted, it));
        let suspects = alarms.iter().filter_map(|alarm| match alarm {
            Alarm::Corrupt(member) => Some(*member),
            Alarm::NoSpace => None,
        });
        let suspects: Vec<_> = suspects.collect();
        if !suspects.is_empty() {
            Some(StoreProblem::Corrupt(find_suspect(&view, &suspects)))
        } else if alarms.contains(&Alarm::NoSpace) {
            Some(StoreProblem::NoSpace { has_room })
        } else {
            (!has_room).then_some(StoreProblem::QuotaNearlyFull)
        }
    }

    /// Whether clients fail because of it. Otherwise it is only a warning.
    pub fn refuses_writes(&self) -> bool {
        *self != StoreProblem::QuotaNearlyFull
    }

    /// The problem as one word, for conditions, Events, JSON and metrics.
    pub fn reason(&self) -> &'static str {
        let [corrupt, no_space, nearly_full] = Self::ALL_REASONS;
        match self {
            StoreProblem::Corrupt(_) => corrupt,
            StoreProblem::NoSpace { .. } => no_space,
            StoreProblem::QuotaNearlyFull => nearly_full,
        }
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
            StoreProblem::NoSpace { has_room: false } => {
                "the quota is used up (alarm NOSPACE)".into()
            }
            StoreProblem::NoSpace { has_room: true } => {
                "the alarm NOSPACE is active, although keys and history fit the quota".into()
            }
            StoreProblem::QuotaNearlyFull => {
                format!("keys and history take more than {NEARLY_FULL_PERCENT}% of the quota")
            }
        }
    }

    /// What a person can do.
    pub fn remedy(&self) -> String {
        const MAKE_ROOM: &str = "raise spec.options.quotaBackendBytes, or delete keys and discard \
            their history with `etcdctl compact REVISION`";
        // The quota of an upstream etcd counts its whole file, which only a defragmentation shrinks.
        const DISARM: &str = "run `etcdctl defrag --cluster` and `etcdctl alarm disarm`";
        match self {
            StoreProblem::Corrupt(Suspect::Node(node)) => {
                // The periodic check of an upstream etcd compares with the leader, right or wrong.
                format!(
                    "do not disarm it yet; if `etcdctl endpoint hashkv --cluster` shows that \
                     all others agree, run: quorate replace {node}"
                )
            }
            StoreProblem::Corrupt(Suspect::Unlisted(_)) => {
                "if that member was replaced, run `etcdctl alarm disarm`".into()
            }
            StoreProblem::Corrupt(Suspect::Unknown) => {
                "compare them with `etcdctl endpoint hashkv --cluster`, replace the wrong ones, \
                 and then run `etcdctl alarm disarm`"
                    .into()
            }
            StoreProblem::NoSpace { has_room: false } => format!("{MAKE_ROOM}; then {DISARM}"),
            StoreProblem::NoSpace { has_room: true } => {
                format!("{DISARM}; if the alarm returns, raise spec.options.quotaBackendBytes")
            }
            StoreProblem::QuotaNearlyFull => MAKE_ROOM.into(),
        }
    }
}

impl fmt::Display for StoreProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause(), self.remedy())
    }
}

/// The size in use predicts the alarm for an upstream etcd too, which fills the free pages of its
/// file before it grows the file.
fn is_nearly_full(wanted: &Wanted, store: &ObservedStore) -> bool {
    let of_spec = wanted.options.quota_backend_bytes.filter(|it| *it > 0);
    let quota = store.quota_bytes.or(of_spec).unwrap_or(DEFAULT_QUOTA_BYTES);
    store.bytes_in_use > quota / 100 * NEARLY_FULL_PERCENT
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
