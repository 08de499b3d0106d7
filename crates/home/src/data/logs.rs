//! Finds out which engine wrote the log in a data directory, which cluster and member it belongs
//! to, and whether it is intact.
//!
//! ```text
//! DATA/member/wal/*.wal   an upstream etcd's            read by `wal`
//! DATA/log/*.log          the embedded engine's         read by `log`; the layout says where `log` is
//! ```
//!
//! Nothing here writes. An engine must never be started on the data of the other engine. It would
//! find no log of its own, start as a new member, and vote again under an ID that has already
//! voted.

use std::io;
use std::path::Path;

use quorate_cluster::{ClusterId, EtcdVersion, Incarnation, LogDefect, LogEnd, MemberId};
use quorate_engine::log::{self, LogError};
use serde::{Deserialize, Serialize};

use super::layout::{check_layout, engine_dir, log_dir};
use super::unfinished::Work;
use super::{FIRST_START_MARKER, STAMP_COPY_FILE};
use crate::files::read_json;
use crate::stamp::{Stamp, StampCopy};
use crate::wal::{self, WalError, WalIds, WalReport};

/// The two engines that a node can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineKind {
    /// An upstream etcd.
    Upstream,
    /// The embedded engine.
    Embedded,
}

impl EngineKind {
    /// The kind of an engine that has this version if it is an upstream etcd.
    pub fn of(etcd: Option<EtcdVersion>) -> EngineKind {
        if etcd.is_some() { EngineKind::Upstream } else { EngineKind::Embedded }
    }

    /// How much disk space the log of a joining member needs, in bytes, in addition to its store.
    /// etcd allocates two log files of 64 MiB at once (its `wal.SegmentSizeBytes`). The embedded
    /// engine fills one file of 64 MiB before it begins the next.
    pub fn log_reserve_bytes(self) -> u64 {
        match self {
            EngineKind::Upstream => 128 << 20,
            EngineKind::Embedded => 64 << 20,
        }
    }
}

/// The IDs in a write-ahead log, which say whose data it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataIds {
    /// The engine that wrote the log.
    pub engine: EngineKind,
    /// The cluster to which the data belongs.
    pub cluster: ClusterId,
    /// The member to which the data belongs.
    pub member: MemberId,
    /// A random number that was drawn when the data directory was created, to distinguish it from
    /// older data of the same member. `None` in etcd's log, which has no such number.
    pub incarnation: Option<Incarnation>,
}

impl DataIds {
    /// Whether a stamp, which says whose data this should be, has these IDs. The incarnation is only
    /// compared if the log has one.
    pub(crate) fn matches(&self, stamp: &Stamp) -> bool {
        self.member == stamp.member
            && self.cluster == stamp.cluster
            && self.incarnation.is_none_or(|incarnation| incarnation == stamp.incarnation)
    }
}

/// Reads which cluster and member the log in a data directory belongs to; `None` if there is no
/// log.
///
/// If the directory is stamped as the embedded engine's, a log of etcd in it does not count. An
/// etcd that was started there by mistake has left it. Neither does one that a first start has left blank.
///
/// # Errors
///
/// [`WalError::Io`] if anything cannot be read or has the format of a later version.
/// [`WalError::Damaged`] if a log has no IDs, or if there are logs of both engines otherwise.
pub fn read_ids(data: &Path) -> Result<Option<DataIds>, WalError> {
    let embedded = read_embedded_ids(data)?;
    if embedded.is_some_and(|ids| has_stamp_of(data, &ids)) {
        return Ok(embedded);
    }

    match (read_upstream_ids(data)?, embedded) {
        (Some(_), Some(_)) => Err(WalError::Damaged(two_logs_defect(data))),
        (upstream, embedded) => Ok(upstream.or(embedded)),
    }
}

/// As [`read_ids`], but only a log of the embedded engine counts.
///
/// # Errors
///
/// As of [`read_ids`].
pub fn read_embedded_ids(data: &Path) -> Result<Option<DataIds>, WalError> {
    check_known_layout(data)?;

    let found = log::read_ids(&log_dir(data)).map_err(|error| to_wal_error(data, error))?;
    Ok(found.map(|ids| DataIds {
        engine: EngineKind::Embedded,
        cluster: ids.cluster,
        member: ids.member,
        incarnation: Some(ids.incarnation),
    }))
}

fn read_upstream_ids(data: &Path) -> Result<Option<DataIds>, WalError> {
    let Some(WalIds { cluster, member }) = wal::read_ids(data)? else { return Ok(None) };
    if has_unused_log(data) {
        return Ok(None);
    }
    Ok(Some(DataIds { engine: EngineKind::Upstream, cluster, member, incarnation: None }))
}

/// Whether etcd's first start has left a log with neither an entry nor a vote.
pub(crate) fn has_unused_log(data: &Path) -> bool {
    data.join(FIRST_START_MARKER).exists() && wal::is_blank(data)
}

/// Whether the copy of the stamp in a data directory can be read, and matches these IDs.
fn has_stamp_of(data: &Path, ids: &DataIds) -> bool {
    let read = read_json::<StampCopy>(&engine_dir(data).join(STAMP_COPY_FILE));
    matches!(read, Ok(Some(copy)) if ids.matches(&copy.stamp))
}

/// Refuses a data directory in which the log may be incomplete, or somewhere else than it is looked for.
fn check_known_layout(data: &Path) -> Result<(), WalError> {
    let unreadable = |source| WalError::Io { path: data.to_owned(), source };

    // These two write in place. All other work moves a log in whole, by one rename.
    for work in [Work::SnapshotRestore, Work::Conversion] {
        work.check_data_usable(data).map_err(|why| unreadable(io::Error::other(why)))?;
    }
    check_layout(data).map_err(unreadable)
}

/// Reads the whole log in a data directory and checks every record; `None` if there is no log.
/// Damage is part of the report and no error.
///
/// # Errors
///
/// [`WalError::Io`] if anything cannot be read.
pub fn check_log(data: &Path) -> Result<Option<WalReport>, WalError> {
    check_known_layout(data)?;

    let is_embedded = matches!(read_embedded_ids(data), Ok(Some(ids)) if has_stamp_of(data, &ids));
    let upstream = if is_embedded { None } else { wal::check_records(data)? };
    let embedded = match log::check_records(&log_dir(data)) {
        Ok(report) => report.map(to_wal_report),
        Err(LogError::Damaged(defect)) => {
            Some(WalReport { damage: Some(defect), ..WalReport::default() })
        }
        Err(error) => return Err(to_wal_error(data, error)),
    };

    Ok(match (upstream, embedded) {
        (Some(upstream), Some(_)) => {
            Some(WalReport { damage: Some(two_logs_defect(data)), ..upstream })
        }
        (upstream, embedded) => upstream.or(embedded),
    })
}

/// The defect of a data directory with logs of both engines.
fn two_logs_defect(data: &Path) -> LogDefect {
    let what = "an upstream etcd's log lies beside the embedded engine's".to_owned();
    LogDefect { file: log_dir(data), offset: 0, what }
}

/// Makes an error that says whether the log is damaged, or could only not be read. A log in the
/// format of a later version counts as unreadable, so that it is taken neither for damaged nor for
/// empty.
fn to_wal_error(data: &Path, error: LogError) -> WalError {
    match error {
        LogError::Damaged(defect) => WalError::Damaged(defect),
        other => WalError::Io { path: log_dir(data), source: io::Error::from(other) },
    }
}

/// Turns the report on an embedded engine's log into the type of a report on etcd's log.
fn to_wal_report(report: log::LogReport) -> WalReport {
    let index =
        |position: Option<log::EntryPosition>| position.map_or(0, |position| position.index);
    let last = report.bounds.last.unwrap_or_default();
    WalReport {
        ids: Some(WalIds { member: report.ids.member, cluster: report.ids.cluster }),
        segments: report.segments,
        bytes: report.bytes,
        records: report.records,
        first_index: (report.bounds.count() > 0).then_some(report.bounds.first),
        last_index: last.index,
        end: LogEnd { term: last.term, index: last.index },
        term: last.term,
        commit: index(report.bounds.committed),
        snapshot: index(report.bounds.purged),
        has_long_record: false,
        torn_tail: report.torn_tail,
        damage: report.damage,
    }
}
