//! Applies the source's changes and leases, after checking that it still has the standby's history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use futures_util::{FutureExt, StreamExt, stream};
use quorate_client::{Watch, WatchEvent, WatchUpdate};
use quorate_engine::apply::Lease;
use quorate_engine::apply::moves::{Batch, LeaseUpdate, MoveStep, Phase};
use quorate_engine::mvcc::{Record, RecordRef, Revision};
use quorate_engine::replica::Replica;
use quorate_io::clock::Clock;
use tokio::time::sleep;

use super::job::{Activity, Job};
use super::source::SourceMember;
use super::{Failure, Result, TICK, fail};

/// How many of the last revisions are compared at each new watch.
const COMPARED_REVISIONS: i64 = 64;
/// A log entry gets no further revision once it has this size.
pub(super) const BATCH_BYTES: u64 = 512 << 10;
/// A revision is one log entry. This is room for the deletion of about 300,000 keys.
const MAX_REVISION_BYTES: u64 = 48 << 20;
const LEASES_PER_ENTRY: usize = 20_000;
const CONCURRENT_CALLS: usize = 64;
/// The TTL of a lease that was gone before it could be asked for. The deletion of its keys follows.
const UNKNOWN_TTL_SECONDS: i64 = 60;
/// How often the time of the last contact is replicated.
const CONTACT_RECORD_MILLIS: u64 = 10_000;

impl Job {
    /// Copies a snapshot if that is needed, and otherwise follows until something fails or the standby is promoted.
    pub(super) async fn follow(&self, member: &SourceMember) -> Result {
        self.check_auth_before_watch(member).await?;
        let (own, compacted) = self.node.read(|it| (it.revision(), it.kv.compacted()));
        let status = member.current_status().await?;
        if status.cluster.0 != self.state().pairing.source {
            return Ok(());
        }
        if status.revision < own {
            return self
                .diverge(format!("its revision went back from {own} to {}", status.revision))
                .await;
        }
        if self.state().phase() == Phase::Copying
            || member.client.is_compacted(&member.url, own).await?
        {
            let copied = self.copy(member).await;
            if copied.is_err() {
                self.progress.lock().next_try = Clock.monotonic().plus(30 * TICK);
            }
            return copied;
        }
        // The events of the first revision are never used. If it is the compacted one, etcd 3.4 leaves out its deletions.
        let start = member
            .client
            .first_readable(&member.url, (own - COMPARED_REVISIONS).max(compacted).max(1), own)
            .await?;
        let known = self.checksums_after(start)?;
        let watch = member.client.watch_all(&member.url, start).await?;
        let _watching = self.watch.try_acquire()?;
        let result = tokio::select! {
            result = self.apply_events(member, watch, start, known) => result,
            result = self.measure_lag(member) => result,
            result = self.poll_leases(member) => result,
        };
        if self.follows() { result } else { Ok(()) }
    }

    pub(super) async fn diverge(&self, evidence: String) -> Result {
        tracing::error!("standby: the source has another history: {evidence}");
        self.commit(MoveStep::Diverged(evidence)).await
    }

    fn checksums_after(&self, start: i64) -> Result<BTreeMap<i64, u32>> {
        let (scan, mut checksums) = (self.node.read(|it| it.kv.scan(0))?, BTreeMap::new());
        scan.for_each_from(Revision::first_of(start + 1), &mut |record| {
            add_to_checksum(checksums.entry(record.revision.main).or_default(), &record);
            ControlFlow::Continue(())
        })?;
        Ok(checksums)
    }

    /// Returns `Ok` if the source has compacted what was still to come.
    async fn apply_events(
        &self,
        member: &SourceMember,
        mut watch: Watch,
        start: i64,
        known: BTreeMap<i64, u32>,
    ) -> Result {
        let (mut next, mut checksum) = (Revision::first_of(start + 1), 0);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            let update = if let Some(update) = watch.next_update().now_or_never() {
                update
            } else {
                if next.sub == 0 && std::mem::take(&mut bytes) > 0 {
                    self.append_with_leases(member, std::mem::take(&mut batch)).await?;
                }
                watch.next_update().await
            };
            let WatchUpdate::Events(events) = update? else { return Ok(()) };
            for WatchEvent { kv, is_deletion, ends_revision } in events {
                if kv.mod_revision <= start {
                    continue;
                }
                if kv.mod_revision != next.main {
                    return fail(format!(
                        "the watch on {} has skipped revision {}; the standby catches up after the source's next compaction",
                        member.url, next.main
                    ));
                }
                let record = Record { revision: next, kv, tombstone: is_deletion };
                if let Some(expected) = known.get(&next.main) {
                    add_to_checksum(&mut checksum, &record.borrowed());
                    if ends_revision && std::mem::take(&mut checksum) != *expected {
                        return self
                            .diverge(format!("its revision {} has other changes", next.main))
                            .await;
                    }
                } else {
                    bytes += record.size();
                    batch.push(record);
                }
                if bytes > MAX_REVISION_BYTES {
                    self.progress.lock().next_try = Clock.monotonic().plus(30 * TICK);
                    return fail(format!(
                        "revision {} of the source is larger than 48 MiB; the standby catches up once the source has compacted some later ones",
                        next.main
                    ));
                }
                next = if ends_revision {
                    Revision::first_of(next.main + 1)
                } else {
                    Revision { sub: next.sub + 1, ..next }
                };
                if ends_revision && bytes >= BATCH_BYTES {
                    bytes = 0;
                    self.append_with_leases(member, std::mem::take(&mut batch)).await?;
                }
            }
        }
    }

    async fn append_with_leases(&self, member: &SourceMember, records: Vec<Record>) -> Result {
        self.check_quota(records.iter().map(Record::size).sum())?;
        let _leases = self.leases.lock().await;
        let mut ids: BTreeSet<_> = records.iter().map(|it| it.kv.lease).collect();
        self.node.read(|state| ids.retain(|id| *id != 0 && state.lease(*id).is_none()));
        let ttls = read_ttls(member, ids.clone()).await?;
        self.grant(
            ids.into_iter()
                .map(|id| (id, *ttls.get(&id).unwrap_or(&UNKNOWN_TTL_SECONDS)))
                .collect(),
        )
        .await?;
        self.commit(MoveStep::Append(Batch::new(records[0].revision.main - 1, &records))).await
    }

    pub(super) async fn grant(&self, mut ttls: BTreeMap<i64, i64>) -> Result {
        self.node.read(|state| {
            ttls.retain(|id, ttl| state.lease(*id).is_none_or(|it| it.ttl() != *ttl));
        });
        for chunk in Vec::from_iter(ttls).chunks(LEASES_PER_ENTRY) {
            self.commit(MoveStep::Leases(LeaseUpdate {
                granted: chunk.iter().copied().collect(),
                revoked: Vec::new(),
            }))
            .await?;
        }
        Ok(())
    }

    /// A watch misses the leases that have no keys.
    async fn poll_leases(&self, member: &SourceMember) -> Result {
        loop {
            if self.state().phase() == Phase::Following {
                self.sync_leases(member).await?;
            }
            sleep(2 * TICK).await;
        }
    }

    /// Returns whether both clusters have the same leases now.
    pub(super) async fn sync_leases(&self, member: &SourceMember) -> Result<bool> {
        let _leases = self.leases.lock().await;
        member.current_status().await?;
        let listed = BTreeSet::from_iter(member.client.lease_ids(&member.url).await?);
        let own = || self.node.read(|it| it.leases().map(Lease::id).collect::<BTreeSet<_>>());
        self.grant(read_ttls(member, &listed - &own()).await?).await?;
        for chunk in Vec::from_iter(&own() - &listed).chunks(LEASES_PER_ENTRY) {
            self.commit(MoveStep::Leases(LeaseUpdate {
                granted: BTreeMap::new(),
                revoked: chunk.to_vec(),
            }))
            .await?;
        }
        Ok(own() == listed)
    }

    async fn measure_lag(&self, member: &SourceMember) -> Result {
        while self.follows() {
            self.check_later_auth()?;
            let (time, asked_at) = (Clock.now(), Clock.steady_now());
            self.wait_for_revision(member.current_status().await?.revision).await?;
            self.progress.lock().caught_up = Some((time, Clock.steady_now().since(asked_at)));
            if time.0.abs_diff(self.state().complete_until) >= CONTACT_RECORD_MILLIS {
                self.commit(MoveStep::CompleteUntil(time.0)).await?;
            }
            sleep(TICK).await;
            self.note(Activity::Follow, Ok(()));
        }
        Ok(())
    }
}

fn add_to_checksum(checksum: &mut u32, record: &RecordRef<'_>) {
    record.encode_parts(|part| *checksum = crc32c::crc32c_append(*checksum, part));
}

/// The granted TTL of each of these leases that still exists.
pub(super) async fn read_ttls(
    member: &SourceMember,
    ids: BTreeSet<i64>,
) -> Result<BTreeMap<i64, i64>> {
    let ask = |id| async move {
        Ok::<_, Failure>(member.client.granted_ttl(&member.url, id).await?.map(|it| (id, it)))
    };
    let (mut answers, mut ttls) =
        (stream::iter(ids).map(ask).buffer_unordered(CONCURRENT_CALLS), BTreeMap::new());
    while let Some(answer) = answers.next().await {
        ttls.extend(answer?);
    }
    Ok(ttls)
}
