//! Reads the member list from the data of a member that is not running.

use std::collections::BTreeMap;
use std::path::Path;

use openraft::EntryPayload;
use quorate_types::MemberId;

use super::adapter::codec;
use super::adapter::types::{Membership, StoredMembership};
use super::snapshot::checkpointer;
use super::start::{StartError, opening_stopped_error};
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
    let bounds = log.bounds();
    let mut next = bounds.first;
    while next < bounds.next {
        let entries = log.read(next..bounds.next, READ_BATCH_BYTES).await?;
        let Some(last) = entries.last() else { break };
        next = last.index + 1;
        for entry in entries {
            let entry =
                codec::from_log_entry(entry).map_err(|it| StartError::Raft(it.to_string()))?;
            if let EntryPayload::Membership(list) = &entry.payload {
                found = Some(peer_urls(list));
            }
        }
    }
    Ok(found.unwrap_or_default())
}
