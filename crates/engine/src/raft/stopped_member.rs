//! Reads the member list and the revision from the data of a member that is not running.

use std::collections::BTreeMap;
use std::path::Path;

use openraft::EntryPayload;
use quorate_types::MemberId;

use super::adapter::codec;
use super::adapter::types::{Entry, LogCommand, Membership, StoredMembership};
use super::snapshot::checkpointer;
use super::start::{StartError, open_checkpoint, opening_stopped_error};
use crate::apply::NO_QUOTA;
use crate::checkpoint::CheckpointDirectory;
use crate::log;
use crate::log::Log;
use crate::platform::threads;

/// How much of the log is read at a time.
const READ_BATCH_BYTES: usize = 1 << 20;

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
    let next = state.last_applied().map_or(0, |it| it.index + 1);
    for_each_entry(&log, next, |Entry { log_id, payload }| {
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
