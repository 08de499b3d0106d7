//! Reads the member list, the revision or the whole state from the data of a member that is not running.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft::EntryPayload;
use quorate_types::{MemberId, NotAMember};

use super::adapter::codec;
use super::adapter::types::{Entry, LogCommand, Membership, StoredMembership, configured_members};
use super::restore::write_changes;
use super::snapshot::checkpointer;
use super::start::{StartError, open_checkpoint, opening_stopped_error};
use crate::apply::{NO_QUOTA, State};
use crate::checkpoint::CheckpointDirectory;
use crate::log;
use crate::log::{EntryPosition, Log};
use crate::platform::threads;

/// How much of the log is read at a time.
const READ_BATCH_BYTES: usize = 1 << 20;
/// Changes are kept in memory up to this size. A log rarely has more that its checkpoint lacks.
const MAX_UNWRITTEN_BYTES: usize = 16 << 20;

/// The peer URLs of all members in the last member list that the data contains; empty if it
/// contains none. The log and the checkpoint are opened as for a start, so the remains of an
/// interrupted write are removed, and then closed again.
///
/// # Errors
///
/// The [`StartError`] that a start from this data would return.
pub async fn stored_peer_urls(dir: &Path) -> Result<BTreeMap<MemberId, Vec<String>>, StartError> {
    let dir = dir.to_owned();
    let opened = threads::run_blocking(move || {
        let (log, _) = Log::open(&dir.join("log"), log::LogOptions::default())?;
        let store = CheckpointDirectory::new(dir.join("store"));
        let stored_membership = store.read_metadata(checkpointer::MEMBERSHIP_METADATA_NAME)?;
        Ok::<_, StartError>((log, stored_membership))
    });
    let (log, stored_membership) = opened.await.ok_or_else(opening_stopped_error)??;
    let peer_urls = |list: &Membership| {
        list.nodes().map(|(id, node)| (MemberId(*id), node.peer_urls.clone())).collect()
    };
    let stored_membership =
        stored_membership.and_then(|it| serde_json::from_slice::<StoredMembership>(&it).ok());
    let mut found = stored_membership.map(|it| peer_urls(it.membership()));
    for_each_entry(&log, log.bounds().first, |entry| {
        if let EntryPayload::Membership(list) = &entry.payload {
            found = Some(peer_urls(list));
        }
        Ok(())
    })
    .await?;
    Ok(found.unwrap_or_default())
}

/// The revision that the member has once its whole log is applied. The data is opened as for a start.
///
/// # Errors
///
/// The [`StartError`] that a start from this data would return.
pub async fn stored_revision(dir: &Path) -> Result<i64, StartError> {
    let dir = dir.to_owned();
    let opened = threads::run_blocking(move || {
        let (log, _) = Log::open(&dir.join("log"), log::LogOptions::default())?;
        let store = CheckpointDirectory::new(dir.join("store"));
        let state = open_checkpoint(&store, &log, NO_QUOTA)?.1.state;
        Ok::<_, StartError>((log, state))
    });
    let (log, mut state) = opened.await.ok_or_else(opening_stopped_error)??;
    for_each_entry(&log, first_unapplied(&state, &log), |Entry { log_id, payload }| {
        let (index, term) = (log_id.index, *log_id.leader_id);
        match payload {
            EntryPayload::Normal(LogCommand(it)) => drop(state.replay(index, term, &it)?),
            EntryPayload::Blank | EntryPayload::Membership(_) => state.apply_blank(index, term)?,
        }
        Ok(())
    })
    .await?;
    Ok(state.revision())
}

/// The state of the data dir `data` once its whole log is applied, also the entries that are not known to
/// be committed (safety 35). Its segments are only read, for as long as the state is. `copy` has to have
/// a copy of the other files of its store, because opening these changes them. This blocks the thread.
///
/// # Errors
///
/// The member could not start from its data, is not in its own member list, or `copy` cannot be
/// written. Of `data`, only the remains of an interrupted write are removed.
pub async fn stored_state(data: &Path, copy: &Path) -> io::Result<State> {
    let (log, found) = Log::open(&data.join("log"), log::LogOptions::default())?;
    let store = CheckpointDirectory::copy_of(data.join("store"), copy.join("store"));
    let (checkpoint, applied) =
        open_checkpoint(&store, &log, NO_QUOTA).map_err(io::Error::other)?;
    let (mut state, own, mut unwritten_bytes) = (applied.state, found.ids.member, 0);
    let applied =
        for_each_entry(&log, first_unapplied(&state, &log), |Entry { log_id, payload }| {
            let (index, term) = (log_id.index, *log_id.leader_id);
            let is_committed = Some(codec::log_position(&log_id)) <= found.bounds.committed;
            match payload {
                EntryPayload::Normal(LogCommand(it)) => {
                    unwritten_bytes += state.replay(index, term, &it)?.changes.size();
                }
                // The member's own removal counts only if it was committed.
                EntryPayload::Membership(list)
                    if is_committed
                        || list.get_node(&own.0).is_some()
                        || state.member(own).is_none() =>
                {
                    state.apply_membership(index, term, configured_members(&list))?;
                }
                EntryPayload::Blank | EntryPayload::Membership(_) => {
                    state.apply_blank(index, term)?;
                }
            }
            if unwritten_bytes >= MAX_UNWRITTEN_BYTES {
                unwritten_bytes = 0;
                write_changes(&mut state, &checkpoint)?;
            }
            Ok(())
        });
    applied.await.map_err(io::Error::other)?;
    log.close().await?;
    if state.member(own).is_none() { Err(io::Error::other(NotAMember)) } else { Ok(state) }
}

/// The checkpoint is ahead of the log if the member has ended while it installed a snapshot.
fn first_unapplied(state: &State, log: &Log) -> u64 {
    let bounds = log.bounds();
    match state.last_applied().map(|it| EntryPosition { term: it.term, index: it.index }) {
        None => bounds.first,
        applied if applied > bounds.last => bounds.next,
        Some(applied) => applied.index + 1,
    }
}

async fn for_each_entry(
    log: &Log,
    mut next: u64,
    mut visit: impl FnMut(Entry) -> Result<(), StartError>,
) -> Result<(), StartError> {
    let end = log.bounds().next;
    while next < end {
        let entries = log.read(next..end, READ_BATCH_BYTES).await?;
        let Some(last) = entries.last() else { break };
        next = last.index + 1;
        for entry in entries {
            visit(codec::from_log_entry(entry).map_err(|it| StartError::Raft(it.to_string()))?)?;
        }
    }
    Ok(())
}
