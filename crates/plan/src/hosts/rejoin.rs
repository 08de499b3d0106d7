//! Decides what a host does when it finds that its cluster was recovered without it.
//!
//! It joins by itself only if that loses nothing. Otherwise it starts nothing and stops nothing
//! until a person decides, because hosts that were thought lost may have gone on acknowledging
//! writes behind a partition.

use quorate_cluster::{FoundingId, LogEnd, NodeName};

/// A recovered cluster that has a quorum.
#[derive(Clone, Debug)]
pub struct ServingRecovery<'a> {
    /// The node whose host shows it.
    pub node: &'a NodeName,
    /// Its founding.
    pub founding: FoundingId,
    /// The foundings that it descends from, each with the last entry that was kept or given up.
    pub ancestors: Vec<(FoundingId, LogEnd)>,
}

/// Whether a host may join a recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RejoinVerdict {
    /// It may, unless one of its logs goes beyond this entry.
    UpTo(LogEnd),
    /// A person has to decide, for this reason.
    Blocked(String),
}

/// The position of the cluster that a host of the founding `own` belongs in, and whether it may join.
/// `has_quorum` is about its own cluster, and `is_empty` means that its home has no node.
pub fn judge_rejoin(
    serving: &[ServingRecovery<'_>],
    own: FoundingId,
    has_quorum: bool,
    is_empty: bool,
) -> Option<(usize, RejoinVerdict)> {
    use RejoinVerdict::{Blocked, UpTo};
    let (at, newest) = serving.iter().enumerate().max_by_key(|it| it.1.ancestors.len())?;
    let end_of = |id| newest.ancestors.iter().find(|it| it.0 == id).map(|it| it.1);
    let rival =
        serving.iter().find(|it| it.founding != newest.founding && end_of(it.founding).is_none());
    let verdict = match (end_of(own), rival) {
        (None, _) if is_empty && !has_quorum => UpTo(LogEnd::default()),
        (None, _) => Blocked("this host belongs to another recovery of the same cluster".into()),
        (_, Some(it)) => Blocked(format!("{} runs another recovery of the same cluster", it.node)),
        _ if has_quorum => {
            Blocked("the old cluster has a quorum too, and both accept writes".into())
        }
        (Some(end), None) => UpTo(end),
    };
    Some((at, verdict))
}
