//! The interface through which openraft uses the write-ahead log.
//!
//! Entries, votes and commit indexes are written to one log in order. When one of them is on disk,
//! all earlier ones are, too. openraft relies on this: once a vote is saved, it takes every earlier
//! append as persisted.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{self, Stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::Notify;

use crate::lease::LoggedRevocations;
use crate::limits::Limit;
use crate::log::{Log, LogError};
use crate::platform;
use crate::platform::InjectedBug;
use crate::raft::adapter::codec;
use crate::raft::adapter::codec::Malformed;
use crate::raft::adapter::commit_index::CommitIndex;
use crate::raft::adapter::prefetch::Prefetch;
use crate::raft::adapter::types::{Entry, LogCommand, LogId, RaftTypes, Vote};
use crate::raft::member::election::ElectionTimer;

/// The entries of the log that are on disk, so that a power loss does not lose them.
#[derive(Debug, Default)]
pub(crate) struct PersistedEntries {
    /// The index after the last persisted entry; 0 if there is none.
    next: AtomicU64,
    advanced: Notify,
}

impl PersistedEntries {
    /// Whether the entry with this index is on disk, or was and has been purged since.
    pub(crate) fn contains(&self, index: u64) -> bool {
        index < self.next.load(Ordering::Acquire)
    }

    /// Waits until further entries are persisted.
    pub(crate) async fn wait_advance(&self) {
        self.advanced.notified().await;
    }

    /// Records that all entries up to and including `index` are on disk.
    pub(crate) fn extend_to(&self, index: u64) {
        self.next.fetch_max(index + 1, Ordering::AcqRel);
        self.advanced.notify_one();
    }

    /// Records that the entries from `next` on were removed.
    fn truncate(&self, next: u64) {
        self.next.fetch_min(next, Ordering::AcqRel);
    }
}

/// The log as openraft uses it. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStorage {
    log: Log,
    persisted: Arc<PersistedEntries>,
    commit_index: Arc<CommitIndex>,
    election_timer: Arc<ElectionTimer>,
    revocations: Arc<LoggedRevocations>,
    prefetch: Prefetch,
}

impl LogStorage {
    /// Uses a log that was just opened, so all its entries are on disk.
    pub(crate) fn new(log: Log, election_timer: Arc<ElectionTimer>) -> LogStorage {
        let persisted = PersistedEntries::default();
        persisted.next.store(log.bounds().next, Ordering::Release);
        LogStorage {
            prefetch: Prefetch::new(log.clone()),
            log,
            persisted: Arc::new(persisted),
            commit_index: Arc::default(),
            election_timer,
            revocations: Arc::default(),
        }
    }

    /// The revocations of leases among the entries that are appended from now on.
    pub(crate) fn logged_revocations(&self) -> Arc<LoggedRevocations> {
        Arc::clone(&self.revocations)
    }

    /// The entries that are on disk, updated as the log is written.
    pub(crate) fn persisted_entries(&self) -> Arc<PersistedEntries> {
        Arc::clone(&self.persisted)
    }

    /// The commit index, which is raised before entries are applied.
    pub(crate) fn commit_index(&self) -> Arc<CommitIndex> {
        Arc::clone(&self.commit_index)
    }

    /// What the state machine has to pass its entries through.
    pub(crate) fn prefetch(&self) -> Prefetch {
        self.prefetch.clone()
    }

    /// Reads the entries of a range, and keeps what `keep` makes of each.
    async fn read_range(
        &self,
        range: impl RangeBounds<u64>,
        keep: impl Fn(Entry) -> Entry,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut next = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => self.log.bounds().first,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let mut entries = Vec::new();
        while next < end {
            let batch = self.log.read(next..end, Limit::LogReadBytes.get()).await?;
            let Some(last) = batch.last() else { break };
            next = last.index + 1;
            for entry in batch {
                entries.push(keep(codec::from_log_entry(entry)?));
            }
        }
        Ok(entries)
    }
}

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

impl RaftLogReader<RaftTypes> for LogStorage {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read_range(range, |entry| entry).await
    }

    /// openraft uses this only for the entries that it is going to apply.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend {
        let (entries, error) = match self.read_range(range, |it| self.prefetch.admit(it)).await {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        stream::iter(entries.into_iter().map(Ok).chain(error.map(Err)))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let batch = self.log.read(start..end, Limit::LogReadBytes.get()).await?;
        Limit::LogReadBytes.count_path(start + (batch.len() as u64) < end);
        if batch.first().is_some_and(|it| it.index != start) {
            // This should not happen, because openraft does not purge entries that it still needs.
            // Returning only the later entries would leave a permanent gap in a follower's log.
            let what = format!("entry {start} is purged from the log");
            return Err(io::Error::new(io::ErrorKind::NotFound, what));
        }
        Ok(batch.into_iter().map(codec::from_log_entry).collect::<Result<_, _>>()?)
    }

    /// The last vote, but not whether another member has won with it.
    ///
    /// openraft would otherwise begin with a whole lease for that leader, which delays the election
    /// after a restart of all members. Only reads that rely on the lease need that, and there are
    /// none. The leader's next message marks the vote again.
    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let own = self.log.member_ids().member.0;
        let vote = self.log.last_vote().map(codec::decode_vote).transpose()?;
        Ok(vote.map(|it| Vote { committed: it.committed && it.leader_id.voted_for == own, ..it }))
    }
}

impl RaftLogStorage<RaftTypes> for LogStorage {
    type LogReader = LogStorage;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes>, io::Error> {
        let bounds = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: bounds.purged.map(codec::log_id_at),
            last_log_id: bounds.last.map(codec::log_id_at),
        })
    }

    async fn get_log_reader(&mut self) -> LogStorage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.election_timer.on_vote_write_started();
        if !platform::is_injected(InjectedBug::VoteNotSaved) {
            self.log.save_vote(codec::encode_vote(vote)).await?;
        }
        let is_own = vote.leader_id.voted_for == self.log.member_ids().member.0;
        self.election_timer.on_vote_persisted(is_own && !vote.committed);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            if !platform::is_injected(InjectedBug::ReadIndexBehindState) {
                self.commit_index.raise_to(committed);
            }
            self.log.save_committed(codec::log_position(&committed))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log.bounds().committed.map(codec::log_id_at))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<RaftTypes>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let note_revocation = |entry: &Entry| {
            if let EntryPayload::Normal(LogCommand(command)) = &entry.payload
                && let Some(lease) = command.revoked_lease()
            {
                self.revocations.add(entry.log_id.index, lease);
            }
        };
        let entries = entries.into_iter().inspect(note_revocation);
        let entries: Vec<_> = entries.map(|it| codec::to_log_entry(&it)).collect();
        let last = entries.last().map(|it| it.index);
        let persisted = Arc::clone(&self.persisted);
        let done = move |result: Result<(), LogError>| {
            if result.is_ok()
                && let Some(last) = last
            {
                persisted.extend_to(last);
            }
            callback.io_completed(result.map_err(io::Error::from));
        };
        Ok(self.log.append(entries, Box::new(done)).await?)
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last_kept.as_ref().map(codec::log_position)).await?;
        // All earlier appends are completed by now, and openraft starts no new one before this
        // returns, so none can extend `persisted` again.
        let next = last_kept.map_or(0, |it| it.index + 1);
        self.persisted.truncate(next);
        self.revocations.forget_from(next);
        Ok(())
    }

    /// Deletes the entries up to `up_to` from the log.
    ///
    /// openraft waits for this method and does nothing else meanwhile; a leader sends no
    /// heartbeats. The method therefore waits for the disk only if a snapshot reaches beyond the
    /// end of the log, because the entries that are appended next must follow the purged ones.
    /// Otherwise the purge continues in the background.
    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        let (log, persisted) = (self.log.clone(), Arc::clone(&self.persisted));
        let log_continues = up_to.index < log.bounds().next;
        let purge = async move {
            log.purge(codec::log_position(&up_to)).await?;
            persisted.extend_to(up_to.index);
            tracing::info!(up_to = up_to.index, "purged the log");
            Ok::<_, LogError>(())
        };
        if log_continues {
            // The result is not needed: a failed log stops the node by itself.
            tokio::spawn(purge);
        } else {
            purge.await?;
        }
        Ok(())
    }
}
