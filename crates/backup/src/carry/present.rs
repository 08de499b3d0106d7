//! Keeps a copy of a running cluster's leases and their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, ClientError, Status, WatchUpdate};
use quorate_cluster::restoring::PresentState;
use quorate_cluster::{ClusterId, RestoreFence};
use quorate_io::clock::Clock;
use quorate_io::proto::mvccpb::KeyValue;

use crate::{BackedUpCluster, BackupError, Result, block_on};

const CONCURRENT_CALLS: usize = 64;
/// There is a call for each lease and each key, and one that is slow must not undo the work of all others.
const MAX_ATTEMPTS: usize = 5;
/// How often a member is asked for the fence. Clients wait from the moment at which it is raised.
const FENCE_POLL_PERIOD: Duration = Duration::from_millis(25);
/// How often the copy is brought up to date meanwhile, so that little is left to do behind the fence.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A watch that is behind is given up if it reports nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The leases of a cluster at one revision.
#[derive(Debug, Default)]
pub struct PresentLeases {
    /// 0 until the keys were read.
    pub(super) revision: i64,
    /// The granted TTLs in seconds, by ID.
    pub(super) ttls: BTreeMap<i64, i64>,
    /// Each of these keys has a lease that is in `ttls`.
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
}

impl PresentLeases {
    /// Reads the leases of the cluster with this ID.
    ///
    /// # Errors
    ///
    /// No member of that cluster serves, or a call fails.
    pub fn read(source: &BackedUpCluster, cluster: ClusterId) -> Result<PresentLeases> {
        let (endpoint, _) = source.healthy_members_of(cluster)?.swap_remove(0);
        let mut leases = PresentLeases::default();
        block_on(leases.catch_up(source, &endpoint, cluster))?;
        Ok(leases)
    }

    /// The same in numbers.
    pub fn state(&self) -> PresentState {
        PresentState {
            revision: self.revision,
            leases: self.ttls.len(),
            leased_keys: self.keys.len(),
        }
    }

    /// Follows the cluster until it has this fence, behind which its leases are final. Failed calls are
    /// repeated, because without a quorum the fence could not be lifted either.
    pub fn follow_until(
        &mut self,
        fence: RestoreFence,
        source: &BackedUpCluster,
        cluster: ClusterId,
    ) {
        loop {
            let followed = source.healthy_members_of(cluster).and_then(|members| {
                let (endpoint, _) = &members[0];
                block_on(self.follow_member(fence, source, endpoint, cluster))
            });
            let Err(error) = followed else { return };

            tracing::warn!(%error, "the leases cannot be read at present");
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    async fn follow_member(
        &mut self,
        fence: RestoreFence,
        source: &BackedUpCluster,
        endpoint: &str,
        cluster: ClusterId,
    ) -> Result<()> {
        let is_fenced = |status: &Status| {
            status.store.alarms.iter().any(|alarm| alarm.restore_fence() == Some(fence))
        };

        while !is_fenced(&self.catch_up(source, endpoint, cluster).await?) {
            let next_at = Clock.monotonic().plus(CATCH_UP_PERIOD);
            while Clock.monotonic() < next_at && !is_fenced(&source.client.status(endpoint).await?)
            {
                tokio::time::sleep(FENCE_POLL_PERIOD).await;
            }
        }
        Ok(())
    }

    /// Brings the copy to the revision of the status that it returns. After an error it can be called again.
    async fn catch_up(
        &mut self,
        source: &BackedUpCluster,
        endpoint: &str,
        cluster: ClusterId,
    ) -> Result<Status> {
        let client = &source.client;
        loop {
            // A status reads the revision and the alarms one after the other, so only a second one is sure to
            // have the last write before a fence.
            let mut status = source.current_status(endpoint).await?;
            status.revision = source.current_status(endpoint).await?.revision;
            if status.cluster != cluster {
                let other = status.cluster;
                return Err(BackupError::Cluster(format!("{endpoint} is of cluster {other}")));
            }

            if self.revision == 0 {
                // Keys that change while they are read are corrected by the watch of the next round.
                self.read_all(client, endpoint).await?;
                self.revision = status.revision;
            } else if self.apply_changes(client, endpoint, status.revision).await? {
                self.update_ttls(client, endpoint).await?;
                return Ok(status);
            } else {
                self.revision = 0;
            }
        }
    }

    async fn read_all(&mut self, client: &Client, endpoint: &str) -> Result<()> {
        self.ttls.clear();
        self.keys.clear();

        let ids = client.lease_ids(endpoint).await?;
        let read_lease = |id| async move {
            let answer = repeat_if_slow(|| client.lease_with_keys(endpoint, id)).await;
            answer.map(|lease| Some((id, lease?)))
        };
        let mut leases = stream::iter(ids).map(read_lease).buffer_unordered(CONCURRENT_CALLS);
        let mut names = Vec::new();
        while let Some(answer) = leases.try_next().await? {
            let Some((id, lease)) = answer else { continue };
            self.ttls.insert(id, lease.granted_ttl);
            // Each name would otherwise keep the buffer of its answer.
            names.extend(lease.keys.iter().map(|name| name.to_vec()));
        }

        let read_key = |name: Vec<u8>| async move {
            repeat_if_slow(|| client.get_key_value(endpoint, &name)).await
        };
        let mut keys = stream::iter(names).map(read_key).buffer_unordered(CONCURRENT_CALLS);
        while let Some(answer) = keys.try_next().await? {
            if let Some(kv) = answer {
                self.note(kv);
            }
        }
        Ok(())
    }

    /// Applies the changes up to a revision. Returns false if they are compacted.
    async fn apply_changes(&mut self, client: &Client, endpoint: &str, end: i64) -> Result<bool> {
        if self.revision >= end {
            return Ok(true);
        }

        // The first revision of the watch is not used, because older versions of etcd leave out its deletions
        // if it is the compacted one.
        let mut watch = client.watch_all(endpoint, self.revision).await?;
        let stalled = || BackupError::Cluster(format!("the watch on {endpoint} has stalled"));
        while self.revision < end {
            let update = tokio::time::timeout(STALL_TIMEOUT, watch.next_update()).await;
            let WatchUpdate::Events(events) = update.map_err(|_| stalled())?? else {
                return Ok(false);
            };

            for event in events {
                let revision = event.kv.mod_revision;
                if revision <= self.revision {
                    continue;
                }
                self.note(event.kv);
                if event.ends_revision {
                    self.revision = revision;
                }
            }
        }
        Ok(true)
    }

    /// Notes the new state of a key. A deleted one has no lease.
    fn note(&mut self, kv: KeyValue) {
        if kv.lease == 0 {
            self.keys.remove(&kv.key);
            return;
        }

        // The key and the value would otherwise keep the whole answer in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let value = Bytes::copy_from_slice(&kv.value);
        self.keys.insert(key.clone(), KeyValue { key, value, ..kv });
    }

    /// A lease without keys changes no revision, so the list is read each time.
    async fn update_ttls(&mut self, client: &Client, endpoint: &str) -> Result<()> {
        let mut ids: BTreeSet<i64> = client.lease_ids(endpoint).await?.into_iter().collect();
        ids.extend(self.keys.values().map(|kv| kv.lease));
        self.ttls.retain(|id, _| ids.contains(id));
        ids.retain(|id| !self.ttls.contains_key(id));

        let read_ttl = |id| async move {
            let answer = repeat_if_slow(|| client.granted_ttl(endpoint, id)).await;
            answer.map(|ttl| Some((id, ttl?)))
        };
        let mut ttls = stream::iter(ids).map(read_ttl).buffer_unordered(CONCURRENT_CALLS);
        while let Some(answer) = ttls.try_next().await? {
            self.ttls.extend(answer);
        }

        // The other leases have ended, and their keys go with them.
        self.keys.retain(|_, kv| self.ttls.contains_key(&kv.lease));
        Ok(())
    }
}

async fn repeat_if_slow<T, Answer>(call: impl Fn() -> Answer) -> Result<T, ClientError>
where
    Answer: Future<Output = Result<T, ClientError>>,
{
    for _ in 1..MAX_ATTEMPTS {
        match call().await {
            Err(ClientError::Timeout { .. }) => {}
            answer => return answer,
        }
    }
    call().await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Whether a call succeeds that fails so often, and the number of its attempts.
    async fn outcome(failures: usize, error: impl Fn() -> ClientError) -> (bool, usize) {
        let attempts = Cell::new(0);
        let call = || {
            attempts.update(|count| count + 1);
            std::future::ready(if attempts.get() > failures { Ok(()) } else { Err(error()) })
        };
        (repeat_if_slow(call).await.is_ok(), attempts.get())
    }

    #[tokio::test]
    async fn a_slow_call_is_repeated_a_few_times_but_not_one_that_finds_no_member() {
        let (call, after) = ("get", Duration::from_secs(3));
        let slow = || ClientError::Timeout { call, endpoint: String::new(), after };
        assert_eq!(outcome(MAX_ATTEMPTS - 1, slow).await, (true, MAX_ATTEMPTS));
        assert_eq!(outcome(MAX_ATTEMPTS, slow).await, (false, MAX_ATTEMPTS));

        let unreachable =
            || ClientError::Unreachable { call, endpoint: String::new(), source: "refused".into() };
        assert_eq!(outcome(1, unreachable).await, (false, 1));
    }
}
