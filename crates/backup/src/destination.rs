//! The running cluster to which old keys are written back.

use futures_util::future::{join_all, try_join_all};
use quorate_client::{Client, Refusal, Status};
use quorate_cluster::Alarm;
use quorate_io::proto::etcdserverpb::compare::CompareResult::{self, Equal, Greater};
use quorate_io::proto::mvccpb::KeyValue;

use super::{BackedUpCluster, BackupError, Result, block_on};

/// How many keys are read, or written, at a time.
const CONCURRENT_CALLS: usize = 16;
/// With the largest values that etcd accepts by default, a page has 150 MiB.
const KEYS_PER_PAGE: i64 = 100;

/// One member of that cluster.
#[derive(Debug)]
pub struct Destination {
    client: Client,
    /// The member's client URL.
    pub endpoint: String,
    /// Its status when it was chosen.
    pub status: Status,
}

/// An old key, and what the cluster has in its place.
#[derive(Debug)]
pub struct KeyState {
    /// The key in the backups.
    pub old: KeyValue,
    /// The key in the cluster.
    pub current: Option<KeyValue>,
    /// Such a key is often a lock or a registration whose owner is gone, so it is not written.
    pub has_lease_ended: bool,
}

impl KeyState {
    /// Whether the cluster has the key with its old value.
    pub fn is_unchanged(&self) -> bool {
        self.current.as_ref().is_some_and(|it| it.value == self.old.value)
    }
}

/// What came of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The key was written.
    Written,
    /// The key exists, or the guard has changed.
    Conflict,
    /// The key's lease has ended.
    LeaseEnded,
    /// The request is over the member's limit. A transaction is larger than the original put was.
    TooLarge,
}

impl Destination {
    /// Chooses a member.
    ///
    /// # Errors
    ///
    /// As for [`BackedUpCluster::best_member`].
    pub fn of(source: &BackedUpCluster) -> Result<Destination> {
        let (endpoint, status) = source.best_member()?;
        Ok(Destination { client: source.client.clone(), endpoint, status })
    }

    /// Fails unless the user may write every key, so that no missing right stops a run half-way.
    ///
    /// # Errors
    ///
    /// The user lacks the role root, or the member fails.
    pub fn require_root(&self) -> Result<()> {
        // Only root may list the users.
        match block_on(self.client.read_accounts(&self.endpoint, |_| false)) {
            Err(error) if error.refusal() == Some(Refusal::PermissionDenied) => {
                Err(BackupError::Cluster(format!(
                    "{} does not give this user all rights; name a --user with the role root",
                    self.endpoint
                )))
            }
            accounts => Ok(accounts.map(drop)?),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        Ok(block_on(self.client.get_key_value(&self.endpoint, key))?)
    }

    /// Calls `visit` for each key with a prefix.
    pub(crate) fn visit_prefix(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&KeyValue),
    ) -> Result<()> {
        let mut from = prefix.to_vec();
        loop {
            let page = self.client.get_page(&self.endpoint, prefix, &from, KEYS_PER_PAGE);
            let page = block_on(page)?;
            let Some(last) = page.last() else { return Ok(()) };
            from = [&last.key[..], &[0]].concat();
            page.iter().for_each(&mut visit);
        }
    }

    /// Compares old keys with the cluster, in their order, as the iterator advances.
    pub fn compare(
        &self,
        mut keys: impl Iterator<Item = Result<KeyValue>>,
    ) -> impl Iterator<Item = Result<KeyState>> {
        let batches = std::iter::from_fn(move || {
            let reads = keys.by_ref().take(CONCURRENT_CALLS).map(|it| self.compare_key(it));
            let reads: Vec<_> = reads.collect();
            (!reads.is_empty()).then(|| block_on(try_join_all(reads)))
        });
        batches.flat_map(|batch| match batch {
            Ok(states) => states.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    async fn compare_key(&self, old: Result<KeyValue>) -> Result<KeyState> {
        let old = old?;
        let current = self.client.get_key_value(&self.endpoint, &old.key).await?;
        let has_lease_ended = self.has_lease_ended(&old).await?;
        Ok(KeyState { old, current, has_lease_ended })
    }

    async fn has_lease_ended(&self, kv: &KeyValue) -> Result<bool> {
        Ok(kv.lease != 0 && self.client.granted_ttl(&self.endpoint, kv.lease).await?.is_none())
    }

    /// Why the cluster would refuse every write, and what to do; `None` if nothing says so.
    pub fn find_write_obstacle(&self) -> Option<&'static str> {
        let store = &self.status.store;
        if store.moves.as_ref().is_some_and(|it| it.refuses_writes()) {
            Some(
                "this cluster is a standby or was handed over; give the --endpoints of the one that serves",
            )
        } else if store.alarms.iter().any(Alarm::is_corrupt) {
            Some("this cluster has the alarm CORRUPT, or is fenced; see `quorate status`")
        } else {
            (!store.alarms.is_empty())
                .then_some("this cluster has the alarm NOSPACE; make room first")
        }
    }

    /// Writes keys in their order, each with its lease and at a revision of its own, and tells
    /// `on_outcome` of each. With a `guard`, none is written unless that key is still at that revision.
    ///
    /// Several puts are under way at a time, each on condition that the one before it has been applied.
    /// One that has overtaken its predecessor fails, and is sent again.
    ///
    /// # Errors
    ///
    /// If the member fails or refuses, or `on_outcome` fails. Further keys may have been written then.
    pub fn put_in_order(
        &self,
        mut keys: impl Iterator<Item = Result<KeyValue>>,
        overwrites: bool,
        guard: Option<(&[u8], i64)>,
        mut on_outcome: impl FnMut(&KeyValue, PutOutcome) -> Result<()>,
    ) -> Result<()> {
        let mut pending = Vec::new();
        loop {
            for kv in keys.by_ref().take(CONCURRENT_CALLS - pending.len()) {
                pending.push(kv?);
            }
            if pending.is_empty() {
                return Ok(());
            }
            let puts = pending.iter().enumerate().map(|(index, kv)| {
                let before = pending[..index].last();
                let expected = [
                    (!overwrites).then_some((&kv.key[..], Equal, 0)),
                    guard.map(|(key, revision)| (key, Equal, revision)),
                    before.map(|it| (&it.key[..], Greater, self.status.revision)),
                ];
                self.put(kv, expected.into_iter().flatten().collect())
            });
            let outcomes = block_on(join_all(puts));
            let sent = std::mem::take(&mut pending).into_iter().zip(outcomes);
            for (index, (kv, outcome)) in sent.enumerate() {
                match outcome? {
                    PutOutcome::Conflict if index > 0 => pending.push(kv),
                    outcome => on_outcome(&kv, outcome)?,
                }
            }
        }
    }

    async fn put(
        &self,
        kv: &KeyValue,
        expected: Vec<(&[u8], CompareResult, i64)>,
    ) -> Result<PutOutcome> {
        match self.client.put_with_lease(&self.endpoint, kv, &expected).await {
            Ok(true) => Ok(PutOutcome::Written),
            Ok(false) => Ok(PutOutcome::Conflict),
            Err(error) if error.exceeded_limit().is_some() => Ok(PutOutcome::TooLarge),
            Err(error) => match self.has_lease_ended(kv).await {
                Ok(true) => Ok(PutOutcome::LeaseEnded),
                _ => Err(error.into()),
            },
        }
    }
}
