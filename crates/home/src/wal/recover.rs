//! Copies etcd's log for a recovery from a lost quorum: with another cluster ID, with all entries
//! committed, and with further entries that make its member the only voter.
//!
//! etcd's own `--force-new-cluster` keeps the cluster ID, and drops the entries that the member
//! does not know to be committed, although the lost leader may have acknowledged them.
//!
//! Source: `CreateConfigChangeEnts`, `applyConfChange` and `ValidateConfigurationChange` in etcd's
//! server, 3.4 and 3.6. etcd skips the removal of a member that is not in its list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quorate_cluster::ClusterId;

use super::record::{
    ADD_LEARNER, ADD_VOTER, ConfChange, ConfState, ENTRY_CONF_CHANGE, Entry, HardState, KIND_CRC,
    KIND_ENTRY, KIND_HARD_STATE, KIND_METADATA, KIND_SNAPSHOT, Metadata, REMOVE, Record, Snapshot,
    write_frame,
};
use super::{
    NextRecord, SegmentReader, check_records, list_segments, running_checksum, snapshot_files,
    wal_dir,
};

/// Writes the log of the data dir `from` into the data dir `to`, for a new cluster of its member
/// alone. The log's directory in `to` has to exist. The files are synced, but not that directory.
///
/// # Errors
///
/// The log is missing or damaged, its member is not in its member list, or a file cannot be read or
/// written. `from` is never changed.
pub fn copy_for_new_cluster(from: &Path, to: &Path, cluster: ClusterId) -> io::Result<()> {
    let report = check_records(from).map_err(io::Error::other)?.unwrap_or_default();
    if let Some(defect) = &report.damage {
        return Err(io::Error::other(format!("the log is damaged: {defect}")));
    }

    let member = report.ids.ok_or_else(|| io::Error::other("there is no log"))?.member.0;
    let metadata = Bytes::from(Metadata { member, cluster: cluster.0 }.encode_to_vec());
    let mut history = MemberHistory::from_snapshot_files(from)?;
    let mut read_crc = None;
    let mut crc = 0;

    let mut paths = list_segments(&wal_dir(from)).map_err(io::Error::other)?.into_iter().peekable();
    while let Some(path) = paths.next() {
        let target = wal_dir(to).join(path.file_name().unwrap_or_default());
        let mut file = BufWriter::new(File::create_new(target)?);
        let mut write = |kind, data: Bytes| {
            crc = running_checksum(crc, &data);
            write_frame(&mut file, &Record { kind, crc, data })
        };

        write(KIND_CRC, Bytes::new())?;
        write(KIND_METADATA, metadata.clone())?;

        let mut reader = SegmentReader::open(path).map_err(io::Error::other)?;
        // The log is not damaged, so an unreadable record is the remains of an interrupted write.
        while let NextRecord::Record { mut record, bytes } =
            reader.next(&mut read_crc).map_err(io::Error::other)?
        {
            reader.offset += bytes;
            cancel_own_removal(&mut record, member, report.commit)?;
            history.add_record(&record)?;
            if ![KIND_CRC, KIND_METADATA].contains(&record.kind) {
                write(record.kind, record.data)?;
            }
        }

        if paths.peek().is_none() {
            let term = report.term + 1;
            let mut index = report.end.index;
            for change in history.changes_to_leave_only(member)? {
                index += 1;
                let data = change.encode_to_vec().into();
                let entry = Entry { kind: ENTRY_CONF_CHANGE, term, index, data };
                write(KIND_ENTRY, entry.encode_to_vec().into())?;
            }
            write(KIND_HARD_STATE, HardState { term, commit: index }.encode_to_vec().into())?;
        }

        file.flush()?;
        file.get_ref().sync_all()?;
    }
    Ok(())
}

/// Empties an entry that removes the member `own` and is not known to be committed. The new cluster
/// would have no member otherwise.
fn cancel_own_removal(record: &mut Record, own: u64, commit: u64) -> io::Result<()> {
    if record.kind == KIND_ENTRY
        && let Entry { kind: ENTRY_CONF_CHANGE, term, index, data } =
            Entry::decode(record.data.clone())?
        && let ConfChange { kind: REMOVE, member, .. } = ConfChange::decode(data)?
        && member == own
        && index > commit
    {
        record.data = Entry { term, index, ..Entry::default() }.encode_to_vec().into();
    }
    Ok(())
}

/// All that a data dir says about who is or was a member.
#[derive(Debug, Default)]
struct MemberHistory {
    snapshots: Vec<ConfState>,
    /// The changes of the member list, by log index.
    changes: BTreeMap<u64, ConfChange>,
}

impl MemberHistory {
    /// etcd 3.4 has the members of a snapshot only in these files, and not in its log.
    fn from_snapshot_files(data: &Path) -> io::Result<MemberHistory> {
        let mut history = MemberHistory::default();
        for path in snapshot_files::list(data)? {
            let snapshot = snapshot_files::read(&path)?;
            history.snapshots.extend(snapshot.and_then(|snapshot| snapshot.metadata?.members));
        }
        Ok(history)
    }

    fn add_record(&mut self, record: &Record) -> io::Result<()> {
        if record.kind == KIND_SNAPSHOT {
            self.snapshots.extend(Snapshot::decode(record.data.clone())?.members);
        } else if record.kind == KIND_ENTRY {
            let entry = Entry::decode(record.data.clone())?;
            // An entry replaces those that a former leader had written from its index on.
            drop(self.changes.split_off(&entry.index));
            if entry.kind == ENTRY_CONF_CHANGE {
                self.changes.insert(entry.index, ConfChange::decode(entry.data)?);
            }
        }
        Ok(())
    }

    /// The changes after which `own` is the only member, and a voter.
    fn changes_to_leave_only(&self, own: u64) -> io::Result<Vec<ConfChange>> {
        let with_kind = |kind| self.changes.values().filter(move |change| change.kind == kind);
        let voters = self.snapshots.iter().flat_map(|snapshot| &snapshot.voters);
        let voters: BTreeSet<_> =
            voters.chain(with_kind(ADD_VOTER).map(|change| &change.member)).collect();
        let mut members = voters.clone();
        members.extend(self.snapshots.iter().flat_map(|snapshot| &snapshot.learners));
        members.extend(with_kind(ADD_LEARNER).map(|change| &change.member));

        if !members.remove(&own) || with_kind(REMOVE).any(|change| change.member == own) {
            return Err(io::Error::other(quorate_cluster::NotAMember));
        }

        // The promotion comes first, because raft panics if the last voter is removed.
        let promotion = (!voters.contains(&own)).then(|| {
            let context = format!(r#"{{"id":{own},"isPromote":true}}"#).into_bytes();
            ConfChange { kind: ADD_VOTER, member: own, context }
        });
        let removal = |id: &u64| ConfChange { kind: REMOVE, member: *id, context: Vec::new() };
        Ok(promotion.into_iter().chain(members.into_iter().map(removal)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_is_promoted_first_and_only_a_committed_removal_of_the_member_counts() {
        let change = |index, kind, member| {
            let data = ConfChange { kind, member, context: Vec::new() }.encode_to_vec().into();
            let entry = Entry { kind: ENTRY_CONF_CHANGE, term: 2, index, data };
            Record { kind: KIND_ENTRY, crc: 0, data: entry.encode_to_vec().into() }
        };
        let changes = |history: &MemberHistory, own| -> Option<Vec<_>> {
            let changes = history.changes_to_leave_only(own).ok()?;
            Some(changes.iter().map(|change| (change.kind, change.member)).collect())
        };

        let mut history = MemberHistory::default();
        history.snapshots.push(ConfState { voters: vec![1, 2], learners: Vec::new() });
        for (commit, is_member) in [(7, true), (8, false)] {
            let mut removal = change(8, REMOVE, 1);
            cancel_own_removal(&mut removal, 1, commit).unwrap();
            history.add_record(&removal).unwrap();
            assert_eq!(changes(&history, 1).is_some(), is_member);
        }

        assert_eq!((changes(&history, 1), changes(&history, 3)), (None, None));
        history.add_record(&change(7, ADD_LEARNER, 3)).unwrap();
        assert_eq!(changes(&history, 1).unwrap(), [(REMOVE, 2), (REMOVE, 3)]);
        assert_eq!(changes(&history, 3).unwrap(), [(ADD_VOTER, 3), (REMOVE, 1), (REMOVE, 2)]);
    }
}
