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

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::{ClusterId, EtcdVersion, Incarnation, LogDefect, MemberId};
use quorate_engine::log;
use quorate_engine::log::LogError;
use serde::{Deserialize, Serialize};

use crate::home::{check_layout, engine_dir, has_stamp_of, has_unused_log};
use crate::wal;
pub use crate::wal::LogEnd;
use crate::wal::{WalError, WalIds, WalReport};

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

/// The directory of the embedded engine's log.
pub fn log_dir(data: &Path) -> PathBuf {
    engine_dir(data).join("log")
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
    let own = read_embedded_ids(data)?;
    if own.is_some_and(|it| has_stamp_of(data, &it)) {
        return Ok(own);
    }
    let upstream = wal::read_ids(data)?.filter(|_| !has_unused_log(data)).map(|it| DataIds {
        engine: EngineKind::Upstream,
        cluster: it.cluster,
        member: it.member,
        incarnation: None,
    });
    match (upstream, own) {
        (Some(_), Some(_)) => Err(WalError::Damaged(two_logs_defect(data))),
        (upstream, own) => Ok(upstream.or(own)),
    }
}

pub(crate) fn read_embedded_ids(data: &Path) -> Result<Option<DataIds>, WalError> {
    check_known_layout(data)?;
    let ids = log::read_ids(&log_dir(data)).map_err(|it| to_wal_error(data, it))?;
    Ok(ids.map(|it| DataIds {
        engine: EngineKind::Embedded,
        cluster: it.cluster,
        member: it.member,
        incarnation: Some(it.incarnation),
    }))
}

fn check_known_layout(data: &Path) -> Result<(), WalError> {
    check_layout(data).map_err(|source| WalError::Io { path: data.to_owned(), source })
}

/// Reads the whole log in a data directory and checks every record; `None` if there is no log.
/// Damage is part of the report and no error.
///
/// # Errors
///
/// [`WalError::Io`] if anything cannot be read.
pub fn check_log(data: &Path) -> Result<Option<WalReport>, WalError> {
    check_known_layout(data)?;
    let is_embedded = matches!(read_embedded_ids(data), Ok(Some(it)) if has_stamp_of(data, &it));
    let upstream = if is_embedded { None } else { wal::check_records(data)? };
    let own = match log::check_records(&log_dir(data)) {
        Ok(own) => own.map(to_wal_report),
        Err(LogError::Damaged(defect)) => {
            Some(WalReport { damage: Some(defect), ..WalReport::default() })
        }
        Err(error) => return Err(to_wal_error(data, error)),
    };
    Ok(match (upstream, own) {
        (Some(it), Some(_)) => Some(WalReport { damage: Some(two_logs_defect(data)), ..it }),
        (upstream, own) => upstream.or(own),
    })
}

/// The log files in a data directory, by name, each with its device and inode.
///
/// # Errors
///
/// If a directory or a file cannot be read.
fn find_log_files(data: &Path) -> io::Result<BTreeMap<OsString, FileId>> {
    let mut found = BTreeMap::new();
    for (dir, extension) in [(wal::wal_dir(data), "wal"), (log_dir(data), "log")] {
        let entries = match fs::read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        for entry in entries {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == extension)
                && !path.ends_with(wal::GUARD_SEGMENT)
                && let (Some(name), Some(id)) = (path.file_name(), file_id(&path)?)
            {
                found.insert(name.to_owned(), id);
            }
        }
    }
    Ok(found)
}

/// The device and the inode of a file, which stay the same when it is renamed.
type FileId = (u64, u64);

/// The device and the inode of the file at this path; `None` if there is no file.
fn file_id(path: &Path) -> io::Result<Option<FileId>> {
    match fs::metadata(path) {
        Ok(m) => Ok(Some((m.dev(), m.ino()))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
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
fn to_wal_report(it: log::LogReport) -> WalReport {
    let index = |position: Option<log::EntryPosition>| position.map_or(0, |it| it.index);
    let last = it.bounds.last.unwrap_or_default();
    WalReport {
        ids: Some(WalIds { member: it.ids.member, cluster: it.ids.cluster }),
        segments: it.segments,
        bytes: it.bytes,
        records: it.records,
        first_index: (it.bounds.count() > 0).then_some(it.bounds.first),
        last_index: last.index,
        end: LogEnd { term: last.term, index: last.index },
        term: last.term,
        commit: index(it.bounds.committed),
        snapshot: index(it.bounds.purged),
        has_long_record: false,
        torn_tail: it.torn_tail,
        damage: it.damage,
    }
}

/// Notices when the data directory of a running engine is deleted or replaced (safety 10). The
/// engine itself does not notice it, because it keeps its files open.
#[derive(Clone, Debug)]
pub struct DataWatch {
    data: PathBuf,
    id: Option<FileId>,
    segments: BTreeMap<OsString, FileId>,
    was_gone: bool,
}

impl DataWatch {
    /// Watches this data directory from now on.
    pub fn new(data: PathBuf) -> Self {
        DataWatch { data, id: None, segments: BTreeMap::new(), was_gone: false }
    }

    /// Whether the directory, or its newest log file, was deleted or replaced. If the check fails,
    /// the last result is returned again, because a failed check proves nothing.
    pub fn is_gone(&mut self) -> bool {
        self.was_gone = self.are_files_gone().unwrap_or(self.was_gone);
        self.was_gone
    }

    /// Compares the files with those that were there at the last check.
    fn are_files_gone(&mut self) -> io::Result<bool> {
        let id = file_id(&self.data)?;
        if self.id.is_none() {
            self.id = id;
        }
        if id.is_none() || id != self.id {
            return Ok(true);
        }
        let segments = find_log_files(&self.data)?;
        let gone = match self.segments.last_key_value() {
            // The engine deletes old log files. The newest one stays until there is a newer one.
            Some((newest, id)) => match segments.get(newest) {
                Some(now) => now != id,
                None => segments.keys().all(|name| name < newest),
            },
            None => false,
        };
        if !gone {
            self.segments = segments;
        }
        Ok(gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal;

    #[test]
    fn safety_10_a_deleted_or_replaced_data_dir_is_noticed_and_a_purged_segment_is_not() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let wal = wal::wal_dir(&data);
        fs::create_dir_all(&wal).unwrap();
        let mut watch = DataWatch::new(data.clone());
        assert!(!watch.is_gone());
        fs::write(wal.join("0.wal"), "a").unwrap();
        assert!(!watch.is_gone());
        fs::write(wal.join("1.wal"), "b").unwrap();
        assert!(!watch.is_gone());
        fs::remove_file(wal.join("0.wal")).unwrap();
        assert!(!watch.is_gone(), "an old segment was purged");

        let mut inside = DataWatch::new(data.clone());
        assert!(!inside.is_gone());
        fs::remove_dir_all(data.join("member")).unwrap();
        assert!(inside.is_gone(), "the log was deleted");

        fs::rename(&data, root.path().join("old")).unwrap();
        assert!(watch.is_gone(), "the directory was moved away");
        fs::create_dir_all(&wal).unwrap();
        assert!(watch.is_gone(), "another directory took its place");
    }

    #[test]
    fn a_data_dir_that_cannot_be_checked_does_not_count_as_deleted() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("node/data");
        fs::create_dir_all(wal::wal_dir(&data)).unwrap();
        fs::write(wal::wal_dir(&data).join("0.wal"), "a").unwrap();
        let mut watch = DataWatch::new(data.clone());
        assert!(!watch.is_gone());
        // With a file in the place of the parent directory, the check fails with "not a directory",
        // which does not mean that the data directory is missing.
        fs::rename(root.path().join("node"), root.path().join("elsewhere")).unwrap();
        fs::write(root.path().join("node"), "").unwrap();
        assert!(!watch.is_gone(), "nobody could look");
        fs::remove_file(root.path().join("node")).unwrap();
        assert!(watch.is_gone(), "now it is known");
    }
}
