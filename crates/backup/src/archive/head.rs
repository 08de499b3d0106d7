//! `head.json`, which says how far a timeline is archived. The job needs it to continue the
//! timeline, and readers to notice that the last segments are missing. A restore works without it.

use std::collections::BTreeMap;

use quorate_cluster::Timestamp;
use quorate_cluster::time::FutureTimes;
use serde::{Deserialize, Serialize};

use crate::{DrillReport, FullState, Gap};

/// The content of `head.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Head {
    pub position: Position,
    /// The highest revision of any object.
    pub archived_revision: i64,
    pub last_full: Option<FullState>,
    /// The state of authentication and the fingerprint of the recipients at the last full.
    pub last_full_settings: (Option<(bool, u64)>, u32),
    pub last_drill: Option<DrillReport>,
    /// The time of the first drill since which none could be compared with a live member.
    pub uncompared_since: Option<Timestamp>,
    /// The time of the last full that has passed a drill.
    pub drilled_full: Option<Timestamp>,
    pub last_gap: Option<Gap>,
    /// The job has stored all changes after this revision, so a later gap is a lost segment.
    pub last_gap_end: i64,
    /// `None` if a release without this field has begun the history.
    pub history_start: Option<HistoryStart>,
    /// The ID of the last request for a full that was fulfilled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fulfilled_request: Option<u32>,
    /// The ends of former timelines that lie in the future. They are kept here, because a job may
    /// never run for as long as such a timeline is kept.
    #[serde(default, skip_serializing_if = "FutureTimes::is_empty")]
    pub future_times: FutureTimes,
}

/// Where the backups of one founding begin. A timeline that only follows a gap has the same.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HistoryStart {
    pub timeline: u32,
    pub time: Timestamp,
}

/// How far the job has followed the cluster, and how it recognises the cluster's history again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Position {
    /// The last revision that was received completely.
    pub revision: i64,
    /// No write that was acknowledged before this time has a higher revision.
    pub complete_until: Timestamp,
    /// A raft index that the cluster has committed.
    pub raft_index: u64,
    /// Whether authentication is enabled, and its revision.
    pub auth: Option<(bool, u64)>,
    /// A digest of the changes of each of the last revisions. They are not encrypted, because the
    /// job may have no secret key, and have only 16 bits, so that they reveal little of a value.
    pub digests: BTreeMap<i64, u16>,
}
