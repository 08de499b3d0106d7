//! The running cluster to which old keys are written back.

use futures_util::future::try_join_all;
use quorate_client::{Client, Refusal, Status};
use quorate_io::proto::mvccpb::KeyValue;

use super::{BackupError, Result, Source, block_on};

/// Keys are written one after the other, to keep their order, but this many are read at a time.
const CONCURRENT_READS: usize = 16;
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
    /// A key did not have the expected revision.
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
    /// As for [`Source::best_member`].
    pub fn of(source: &Source) -> Result<Destination> {
        let (endpoint, status) = source.best_member()?;
        Ok(Destination { client: source.client.clone(), endpoint, status })
    }

    /// Fails unless the user may write every key, so that no missing right stops a run half-way.
    pub(crate) fn require_root(&self) -> Result<()> {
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
            let reads = keys.by_ref().take(CONCURRENT_READS).map(|it| self.compare_key(it));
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

    /// Writes a key with its lease, if each key in `expected` was last changed at the revision
    /// beside it. Revision 0 stands for a key that does not exist.
    ///
    /// # Errors
    ///
    /// If the member fails or refuses. The key may have been written then.
    pub fn put(&self, kv: &KeyValue, expected: &[(&[u8], i64)]) -> Result<PutOutcome> {
        match block_on(self.client.put_with_lease(&self.endpoint, kv, expected)) {
            Ok(true) => Ok(PutOutcome::Written),
            Ok(false) => Ok(PutOutcome::Conflict),
            Err(error) if error.refusal() == Some(Refusal::TooLarge) => Ok(PutOutcome::TooLarge),
            Err(_) if block_on(self.has_lease_ended(kv)).unwrap_or(false) => {
                Ok(PutOutcome::LeaseEnded)
            }
            Err(error) => Err(error.into()),
        }
    }
}
