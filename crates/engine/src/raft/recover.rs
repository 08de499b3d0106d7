//! Copies the log of a member for a recovery from a lost quorum: with another cluster ID, with all
//! entries committed, and with a last entry that makes the member the only voter.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use openraft::EntryPayload;
use quorate_types::ClusterId;

use super::adapter::codec;
use super::adapter::types::{Entry, Membership, Vote, log_id};
use super::start::{StartError, open_checkpoint};
use crate::checkpoint::{Checkpoint, CheckpointDirectory};
use crate::log;
use crate::log::{Log, LogOptions, MemberIds};
use crate::mvcc::Revision;

/// How much of the log is copied at a time.
const COPY_BATCH_BYTES: usize = 1 << 20;

/// Writes the log of the data dir `from` into the data dir `to`, which has a copy of its store
/// already. This blocks the thread while it opens the two.
///
/// # Errors
///
/// The member could not start from its data, is not in its own member list, or a file cannot be
/// written. Of `from`, only the remains of an interrupted write are removed.
pub async fn copy_for_new_cluster(from: &Path, to: &Path, cluster: ClusterId) -> io::Result<()> {
    let (old, found) = Log::open(&from.join("log"), LogOptions::default())?;
    let store = CheckpointDirectory::new(to.join("store"));
    let (checkpoint, applied) =
        open_checkpoint(&store, &old, u64::MAX).map_err(io::Error::other)?;
    // A start verifies only the first values, and the new cluster would end at the others.
    let verified = checkpoint.verify(Revision::default(), usize::MAX);
    verified.map_err(|it| io::Error::other(StartError::from(it)))?;
    let ids = MemberIds { cluster, ..found.ids };
    let new = Log::create(&to.join("log"), ids, LogOptions::default())?;

    // The checkpoint is ahead of the log if the member has ended while it installed a snapshot.
    let last_applied = applied.last_applied().as_ref().map(codec::log_position);
    let (purged, mut unread) = if last_applied > found.bounds.last {
        (last_applied, 0..0)
    } else {
        (found.bounds.purged, found.bounds.first..found.bounds.next)
    };
    if let Some(purged) = purged {
        new.purge(purged).await?;
    }
    let own = ids.member.0;
    let mut own_info = applied.membership.membership().get_node(&own).cloned();
    while !unread.is_empty() {
        let mut entries = old.read(unread.clone(), COPY_BATCH_BYTES).await?;
        unread.start = entries.last().ok_or(io::ErrorKind::UnexpectedEof)?.index + 1;
        for entry in &mut entries {
            let Entry { log_id, payload } = codec::from_log_entry(entry.clone())?;
            let EntryPayload::Membership(list) = payload else { continue };
            let is_committed = Some(entry.position()) <= found.bounds.committed.max(last_applied);
            if list.get_node(&own).is_none() && own_info.is_some() && !is_committed {
                // The member would end when it applies its own removal.
                *entry = codec::to_log_entry(&Entry { log_id, payload: EntryPayload::Blank });
            } else {
                own_info = list.get_node(&own).cloned();
            }
        }
        append(&new, entries).await?;
    }

    let own_info = own_info.ok_or_else(|| io::Error::other(quorate_types::NotAMember))?;
    let alone = Membership::new(vec![BTreeSet::from([own])], BTreeMap::from([(own, own_info)]));
    let last = new.bounds().last.unwrap_or_default();
    let voted = found.vote.map(codec::decode_vote).transpose()?;
    let term = voted.map_or(0, |it| it.leader_id.term).max(last.term) + 1;
    let entry = codec::to_log_entry(&Entry {
        log_id: log_id(term, last.index + 1),
        payload: EntryPayload::Membership(alone.map_err(io::Error::other)?),
    });
    let position = entry.position();
    // No member was elected in the term of that entry, so this one starts as a candidate after it.
    new.save_vote(codec::encode_vote(&Vote::new(term + 1, own))).await?;
    append(&new, vec![entry]).await?;
    new.save_committed(position)?;
    Ok(new.close().await?)
}

/// Appends entries without waiting for the disk. If the write fails, closing the log reports it.
async fn append(log: &Log, entries: Vec<log::Entry>) -> io::Result<()> {
    Ok(log.append(entries, Box::new(|_| {})).await?)
}
