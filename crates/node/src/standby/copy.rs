//! Brings a standby to the revision of a snapshot: at first, and after the source has compacted what it lacks.
//!
//! Only the later records are added. Keys whose deletion the source has compacted are deleted at revisions that the
//! standby then compacts too. So a copy resumes wherever it was interrupted, and needs no new founding.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_cluster::scratch_reserve_bytes;
use quorate_engine::apply::moves::{Batch, CopyEnd, MoveStep};
use quorate_engine::apply::{AuthData, State};
use quorate_engine::mvcc::{
    Cancellation, Direction, KeyRange, KeyReader, Record, Revision, StoreView,
};
use quorate_engine::replica::Replica;
use quorate_engine::snapshot_file::{Checksum, ChecksumVerifier, FileError, Summary, read_records};
use quorate_io::proto::mvccpb::KeyValue;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::follow::BATCH_BYTES;
use super::job::{Activity, Job};
use super::source::SourceMember;
use super::{Failure, Result, fail};

/// Each piece of a snapshot has 32 KiB.
const QUEUED_PIECES: usize = 32;
/// A snapshot is synced in such steps, because the log's fsync would wait if the kernel wrote it back all at once.
const SYNC_BYTES: usize = 8 << 20;

/// How a snapshot differs from the standby's store.
#[derive(Default)]
struct Difference {
    /// What shows that it does not continue the store.
    divergence: Option<String>,
    /// The keys whose deletion is compacted.
    vanished: Vec<Bytes>,
    /// The size of its records, and of those that the store lacks.
    all_bytes: u64,
    new_bytes: u64,
}

impl Job {
    pub(super) async fn copy(&self, member: &SourceMember) -> Result {
        self.check_may_have_auth(member.client.is_auth_enabled(&member.url).await?)?;
        if self.node.read(State::is_unused) {
            self.check_protection(member).await?;
        }
        tracing::info!(from = member.url, "standby: copying a snapshot of the source");
        let (file, summary) = self.download(member).await?;
        let Summary { revision, compacted, bumped_to, .. } = summary;
        let view = self.node.read(|it| it.kv.detach(Cancellation::default()));
        let (own, input) = (view.revision(), file.try_clone()?);
        if revision < own {
            return fail(format!("the snapshot of {} is older than the standby", member.url));
        }
        let difference =
            spawn_blocking(move || find_difference(&input, &view, compacted)).await??;
        let is_bumped = self.state().complete_until > 0 && bumped_to > own;
        if let Some(evidence) = difference
            .divergence
            .or(is_bumped.then(|| format!("its revision was bumped to {bumped_to}")))
        {
            return self.diverge(evidence).await;
        }
        // The history that the store has now is compacted at the end.
        self.check_quota(
            difference.all_bytes.saturating_sub(self.node.read(|it| it.kv.bytes_in_use())),
        )?;
        // The records pass through the log.
        self.check_disk(2 * difference.new_bytes)?;
        self.commit(MoveStep::StartCopy(())).await?;
        self.note(Activity::Follow, Ok(()));
        self.set_users(summary.auth).await?;
        self.grant(summary.leases).await?;

        let (sender, mut batches) = mpsc::channel(2);
        let mut writer = BatchWriter {
            sender,
            after: own,
            last: Revision::first_of(own),
            records: Vec::new(),
            bytes: 0,
            vanished: difference.vanished,
            compacted,
        };
        let reading = spawn_blocking(move || {
            read_records(&file, |it| if it.revision.main > own { writer.add(it) } else { Ok(()) })?;
            writer.add_deletions_before(i64::MAX)?;
            writer.send()
        });
        while let Some(batch) = batches.recv().await {
            self.commit(MoveStep::Append(batch)).await?;
        }
        reading.await??;
        tracing::info!(revision, "standby: the copy is complete");
        self.commit(MoveStep::FinishCopy(CopyEnd { revision, compacted })).await
    }

    /// Downloads and checks a snapshot. The file has no name, so no crash leaves it behind.
    pub(super) async fn download(&self, member: &SourceMember) -> Result<(File, Summary)> {
        self.check_disk(member.current_status().await?.db_size)?;
        let file = tempfile::tempfile_in(&self.home)?;
        let mut download = member.scan_client().snapshot(&member.url).await?;
        let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
        let url = member.url.clone();
        // The checksum would take seconds from the thread that runs raft and the relay.
        let stored = spawn_blocking(move || store_snapshot(file, pieces, &url));
        while let Some(piece) = download.next_piece().await? {
            if sender.send(piece.blob).await.is_err() {
                break;
            }
        }
        drop(sender);
        stored.await?
    }

    fn check_disk(&self, bytes: u64) -> Result {
        if leaves_reserve(&File::open(&self.home)?, bytes)? {
            return Ok(());
        }
        fail(format!(
            "{} has no room for a copy of the source; give each member four times the size of the source's database",
            self.home.display()
        ))
    }

    pub(super) fn check_may_have_auth(&self, is_enabled: bool) -> Result {
        if is_enabled && self.source.as_ref().is_some_and(|it| !it.options.has_certificate_users) {
            return fail(
                "the source has authentication enabled, and without client certificates Quorate could not log in to the copy; write tls: {} into the spec, with client.mode Preferred for clients in plain text",
            );
        }
        Ok(())
    }

    pub(super) async fn set_users(&self, users: AuthData) -> Result {
        self.check_may_have_auth(users.is_enabled)?;
        self.commit(MoveStep::Users(users)).await
    }
}

/// Whether the member still has room for its own log after so many more bytes on this file's disk.
fn leaves_reserve(file: &File, bytes: u64) -> Result<bool> {
    let disk = rustix::fs::fstatvfs(file)?;
    let reserve_bytes = scratch_reserve_bytes(disk.f_blocks.saturating_mul(disk.f_frsize));
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize) > bytes.saturating_add(reserve_bytes))
}

fn store_snapshot(
    mut file: File,
    mut pieces: mpsc::Receiver<Bytes>,
    url: &str,
) -> Result<(File, Summary)> {
    let (mut verifier, mut unsynced_bytes) = (ChecksumVerifier::default(), 0);
    while let Some(piece) = pieces.blocking_recv() {
        verifier.update(&piece);
        file.write_all(&piece)?;
        unsynced_bytes += piece.len();
        if unsynced_bytes >= SYNC_BYTES {
            file.sync_data()?;
            unsynced_bytes = 0;
            if !leaves_reserve(&file, SYNC_BYTES as u64)? {
                return fail(format!("the disk has no room for the snapshot of {url}; enlarge it"));
            }
        }
    }
    if verifier.finish() != Checksum::Valid {
        return fail(format!("the snapshot of {url} has a wrong checksum"));
    }
    let summary = read_records(&file, |_| Ok::<_, FileError>(()))?;
    Ok((file, summary))
}

fn find_difference(file: &File, store: &StoreView, compacted: i64) -> Result<Difference> {
    let (own, hasher) = (store.revision(), RandomState::new());
    let (mut difference, mut kept_keys, mut outdated_keys) =
        (Difference::default(), Vec::new(), Vec::new());
    read_records(file, |record| {
        let Record { revision: at, kv, tombstone } = &record;
        difference.all_bytes += record.size();
        if at.main > own {
            difference.new_bytes += record.size();
        } else if !tombstone && at.main >= store.compacted()
            || store.last_change(&kv.key, at.main) == Some(*at)
        {
            let is_known = match store.last_change(&kv.key, at.main) {
                Some(last) if last == *at => store.read_kv(last)? == *kv,
                last => last > Some(*at),
            };
            if !is_known {
                difference
                    .divergence
                    .get_or_insert(format!("its revision {} has other changes", at.main));
            }
        }
        if own > 1 && at.main <= compacted.max(own) {
            let is_outdated = Some(*at) < store.last_change(&kv.key, own);
            if is_outdated { &mut outdated_keys } else { &mut kept_keys }
                .push(hasher.hash_one(&kv.key[..]));
        }
        Ok::<_, Failure>(())
    })?;
    kept_keys.sort_unstable();
    // A compaction removes the oldest records of a key first.
    if outdated_keys.iter().any(|it| kept_keys.binary_search(it).is_err()) {
        difference.divergence = Some("a key has gone back to an earlier value".to_owned());
    }
    let _: ControlFlow<()> =
        store.visit_keys(&KeyRange::From(Bytes::new()), own, Direction::Ascending, |it| {
            if kept_keys.binary_search(&hasher.hash_one(it.key)).is_err() {
                difference.vanished.push(Bytes::copy_from_slice(it.key));
            }
            ControlFlow::Continue(())
        });
    if compacted <= own && !difference.vanished.is_empty() {
        difference.divergence = Some("it lacks keys that it has never deleted".to_owned());
    }
    Ok(difference)
}

/// Cuts records into batches of whole revisions, with the deletions of vanished keys in between.
struct BatchWriter {
    sender: mpsc::Sender<Batch>,
    after: i64,
    last: Revision,
    records: Vec<Record>,
    bytes: u64,
    vanished: Vec<Bytes>,
    compacted: i64,
}

impl BatchWriter {
    fn add(&mut self, record: Record) -> Result {
        if record.revision.main > self.last.main {
            self.add_deletions_before(record.revision.main)?;
        }
        self.push(record)
    }

    /// Spreads the deletions over the revisions before `end`. The compacted revision takes all that are left.
    fn add_deletions_before(&mut self, end: i64) -> Result {
        loop {
            let has_room = !self.records.is_empty()
                && (self.bytes < BATCH_BYTES || self.last.main == self.compacted);
            let revision = if has_room {
                Revision { sub: self.last.sub + 1, ..self.last }
            } else {
                Revision::first_of(self.last.main + 1)
            };
            let Some(key) = self.vanished.pop_if(|_| revision.main < end) else { return Ok(()) };
            self.push(Record {
                revision,
                kv: KeyValue { key, mod_revision: revision.main, ..KeyValue::default() },
                tombstone: true,
            })?;
        }
    }

    fn push(&mut self, record: Record) -> Result {
        if record.revision.main > self.last.main && self.bytes >= BATCH_BYTES {
            self.send()?;
        }
        (self.last, self.bytes) = (record.revision, self.bytes + record.size());
        self.records.push(record);
        Ok(())
    }

    fn send(&mut self) -> Result {
        self.sender.blocking_send(Batch::new(self.after, &std::mem::take(&mut self.records)))?;
        (self.after, self.bytes) = (self.last.main, 0);
        Ok(())
    }
}
