//! Reads what no call to an upstream etcd tells: whether raft counts the member's vote, and what
//! the v2 API has left in its data.
//!
//! Like etcd at its start, this takes the newest raft snapshot and goes through the entries after
//! it. etcd may run meanwhile.
//!
//! Source: `applyConfChange` and `applyEntryNormal` in etcd's server, 3.4 to 3.6.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost::Message;
use serde::{Deserialize, Serialize};

use super::record::{ADD_LEARNER, ADD_VOTER, ConfChange, ENTRY_CONF_CHANGE, Entry, UPDATE};
use super::request::{Request, V2Request};
use super::snapshot_files::{self, RaftSnapshot};
use super::walk::{Item, for_each_item};
use super::{WalError, read_ids};

/// What raft's own configuration makes of a member. The member list is kept apart from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRole {
    /// It was added as a voter, or promoted.
    Voter,
    /// It was added as a learner, and no promotion has followed.
    Learner,
    /// Its URL was updated while it was a learner, and a promotion has followed. An etcd that lists
    /// such a learner as a voter skips the promotion, and the log does not show which etcd ran.
    MaybePromoted,
}

/// What the data of an upstream etcd says beyond its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    /// The role of the log's own member; `None` if the log does not reach its addition yet.
    pub role: Option<RaftRole>,
    /// The index of the last entry, or of the snapshot if none follows.
    pub last_index: u64,
    /// The last entry after the snapshot that is a request of the v2 API, at which etcd 3.6 panics.
    pub last_v2_request: Option<u64>,
    /// Whether there are keys of the v2 API. A deletion counts only from the next snapshot on.
    pub may_have_v2_keys: bool,
    /// Whether clients may have stored anything. A snapshot does not tell, and so counts.
    pub may_have_client_writes: bool,
}

/// Reads the log and the newest snapshot of a data dir; `None` if there is no log.
///
/// # Errors
///
/// A file cannot be read, the log is damaged, or a running etcd has purged it meanwhile.
pub fn summarize(data: &Path) -> Result<Option<LogSummary>, WalError> {
    let Some(ids) = read_ids(data)? else { return Ok(None) };
    let mut replay = Replay::new(ids.member.0, snapshot_files::read_newest(data)?);
    for_each_item(data, replay.snapshot, |item| {
        match item {
            Item::Entry(entry) => return Ok(replay.add(&entry).is_some()),
            Item::Snapshot(snapshot) => replay.summary.may_have_client_writes |= snapshot.index > 0,
            Item::HardState(_) => {}
        }
        Ok::<_, WalError>(true)
    })?;
    Ok(Some(replay.finish()))
}

/// The newest snapshot file, as a sign of whether etcd has taken another snapshot.
pub fn newest_snapshot_path(data: &Path) -> Option<PathBuf> {
    snapshot_files::list(data).ok()?.pop()
}

/// The summary of the entries that were read so far.
struct Replay {
    member: u64,
    /// The index of the snapshot; 0 without one.
    snapshot: u64,
    /// The kinds of the changes of `member`, by log index.
    changes: BTreeMap<u64, i32>,
    summary: LogSummary,
}

impl Replay {
    fn new(member: u64, snapshot: Option<RaftSnapshot>) -> Replay {
        let may_have_v2_keys = snapshot.as_ref().is_some_and(RaftSnapshot::may_have_v2_keys);
        let metadata = snapshot.and_then(|snapshot| snapshot.metadata).unwrap_or_default();
        let members = metadata.members.unwrap_or_default();
        let role = if members.voters.contains(&member) {
            Some(RaftRole::Voter)
        } else if members.learners.contains(&member) {
            Some(RaftRole::Learner)
        } else {
            None
        };

        let summary = LogSummary {
            role,
            last_index: metadata.index,
            last_v2_request: None,
            may_have_v2_keys,
            may_have_client_writes: metadata.index > 0,
        };
        Replay { member, snapshot: metadata.index, changes: BTreeMap::new(), summary }
    }

    /// `None` if the entry cannot be decoded, or does not follow those before it.
    fn add(&mut self, entry: &Entry) -> Option<()> {
        if entry.index <= self.snapshot {
            return Some(());
        }
        if entry.index - 1 > self.summary.last_index {
            return None;
        }

        // An entry replaces those that a former leader had written from its index on.
        drop(self.changes.split_off(&entry.index));
        self.summary.last_index = entry.index;

        if entry.kind == ENTRY_CONF_CHANGE {
            let change = ConfChange::decode(entry.data.clone()).ok()?;
            if change.member == self.member {
                self.changes.insert(entry.index, change.kind);
            }
            return Some(());
        }
        match Request::decode(&entry.data)? {
            Request::V2(request) => self.add_v2_request(entry.index, &request),
            request => self.summary.may_have_client_writes |= request.may_store_something(),
        }
        Some(())
    }

    fn add_v2_request(&mut self, index: u64, V2Request { method, path }: &V2Request) {
        // Members publish their attributes and the cluster's version below `/0`, and 3.6 accepts that.
        if method == "PUT" && path.starts_with(b"/0/") {
            return;
        }

        let is_write = matches!(method.as_str(), "PUT" | "POST");
        self.summary.last_v2_request = Some(index);
        self.summary.may_have_client_writes |= is_write;
        self.summary.may_have_v2_keys |= is_write && path.starts_with(b"/1");
    }

    fn finish(self) -> LogSummary {
        let mut role = self.summary.role;
        let mut was_updated = false;
        for kind in self.changes.into_values() {
            match (kind, role) {
                (ADD_LEARNER, None) => role = Some(RaftRole::Learner),
                (UPDATE, Some(RaftRole::Learner)) => was_updated = true,
                (ADD_VOTER, _) if was_updated => role = Some(RaftRole::MaybePromoted),
                (ADD_VOTER, _) => role = Some(RaftRole::Voter),
                _ => {}
            }
        }
        LogSummary { role, ..self.summary }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_follows_the_changes_of_the_own_member_that_were_not_overwritten() {
        let role = |changes: &[(u64, i32, u64)]| {
            let mut replay = Replay::new(7, None);
            for &(index, kind, member) in changes {
                let data = ConfChange { kind, member, context: Vec::new() }.encode_to_vec().into();
                replay.add(&Entry { kind: ENTRY_CONF_CHANGE, term: 2, index, data })?;
            }
            replay.finish().role
        };
        let added = (1, ADD_LEARNER, 7);
        let updated = (2, UPDATE, 7);

        assert_eq!(role(&[added, updated, (3, ADD_VOTER, 8)]), Some(RaftRole::Learner));
        assert_eq!(role(&[added, updated, (3, ADD_VOTER, 7)]), Some(RaftRole::MaybePromoted));
        assert_eq!(role(&[added, (2, ADD_VOTER, 7), (3, UPDATE, 7)]), Some(RaftRole::Voter));
        assert_eq!(role(&[added, (2, ADD_VOTER, 7), (2, UPDATE, 8)]), Some(RaftRole::Learner));
        assert_eq!(role(&[added, (3, UPDATE, 7)]), None, "the missing entry may be a promotion");
    }
}
