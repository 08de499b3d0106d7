//! Counts the calls, bytes and watches of each client, which is one user at one address.
//!
//! The counters belong to the member and outlive connections, so a client that connects for each
//! call is seen too. A connection remembers those of its last user, and most calls therefore take no
//! lock that connections share. While a call runs, its client is a task-local value.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};
use quorate_io::proto::quoratepb::{ClientCounters, ClientUsage};

use crate::platform::locks::Mutex;

/// The most clients with counters of their own. Further ones share those of [`OTHER`].
const MAX_CLIENTS: usize = 10_000;
/// A user's name is cut to this length, so that all clients fit into a response of 4 MiB.
const MAX_USER_BYTES: usize = 128;
/// A client without connections is forgotten if it has made no call for at least this time.
const MIN_IDLE_TIME: Duration = Duration::from_secs(300);
const OTHER: &str = "other";

tokio::task_local! {
    static CURRENT: Client;
}

/// The counters of all clients of a member.
#[derive(Debug)]
pub struct Clients {
    started: Moment,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// By address and user.
    entries: BTreeMap<(String, String), Entry>,
    /// The uptime at which idle clients were last forgotten.
    last_sweep: Duration,
}

#[derive(Debug)]
struct Entry {
    counters: Arc<Counters>,
    since: Duration,
    calls_at_last_sweep: u64,
}

#[derive(Debug, Default)]
struct Counters {
    calls: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    watches: AtomicU64,
}

/// Where a connection comes from, and who has last used it.
#[derive(Debug, Default)]
pub struct Origin {
    address: String,
    last_client: Mutex<Option<Client>>,
}

impl Origin {
    /// A connection from an IP address, or from `unix`.
    pub fn new(address: String) -> Origin {
        Origin { address, last_client: Mutex::default() }
    }
}

impl Default for Clients {
    fn default() -> Clients {
        Clients { started: Clock.monotonic(), table: Mutex::default() }
    }
}

impl Clients {
    /// Counts a call, and returns its client. `user` is empty if it is unknown.
    pub fn count_call(&self, origin: &Origin, user: &str) -> Client {
        let user = &user[..user.floor_char_boundary(MAX_USER_BYTES)];
        let mut last = origin.last_client.lock();
        last.take_if(|it| it.user() != user);
        let client = last.get_or_insert_with(|| {
            let (address, user) = (origin.address.clone(), user.to_owned());
            let counters = self.table.lock().counters(&address, &user, self.uptime());
            Client(Arc::new(Identity { address, user, counters }))
        });
        client.0.counters.calls.fetch_add(1, Relaxed);
        client.clone()
    }

    pub(super) fn uptime_micros(&self) -> u64 {
        micros(self.uptime())
    }

    fn uptime(&self) -> Duration {
        Clock.monotonic().since(self.started)
    }

    pub(super) fn report(&self) -> ClientUsage {
        let table = self.table.lock();
        let clients = table.entries.iter().map(|((address, user), it)| ClientCounters {
            address: address.clone(),
            user: user.clone(),
            since_micros: micros(it.since),
            calls: it.counters.calls.load(Relaxed),
            received_bytes: it.counters.received_bytes.load(Relaxed),
            sent_bytes: it.counters.sent_bytes.load(Relaxed),
            watches: it.counters.watches.load(Relaxed),
        });
        ClientUsage { uptime_micros: self.uptime_micros(), clients: clients.collect() }
    }
}

impl Table {
    fn counters(&mut self, address: &str, user: &str, uptime: Duration) -> Arc<Counters> {
        if uptime >= self.last_sweep + MIN_IDLE_TIME {
            self.last_sweep = uptime;
            self.entries.retain(|_, it| {
                let calls = it.counters.calls.load(Relaxed);
                std::mem::replace(&mut it.calls_at_last_sweep, calls) != calls
                    || Arc::strong_count(&it.counters) > 1
            });
        }
        let mut key = (address.to_owned(), user.to_owned());
        if self.entries.len() >= MAX_CLIENTS && !self.entries.contains_key(&key) {
            key = (OTHER.to_owned(), String::new());
        }
        let new = || Entry { counters: Arc::default(), since: uptime, calls_at_last_sweep: 0 };
        Arc::clone(&self.entries.entry(key).or_insert_with(new).counters)
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Who makes a call.
#[derive(Clone, Debug, Default)]
pub struct Client(Arc<Identity>);

#[derive(Debug, Default)]
struct Identity {
    address: String,
    user: String,
    counters: Arc<Counters>,
}

impl Client {
    /// The client of the running call. Outside of calls, it has no address and is in no report.
    pub fn current() -> Client {
        static NOBODY: LazyLock<Client> = LazyLock::new(Client::default);
        CURRENT.try_with(Client::clone).unwrap_or_else(|_| NOBODY.clone())
    }

    /// Makes this the [current](Client::current) client of `work`, also while that is dropped.
    pub(super) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Makes this the [current](Client::current) client while `work` runs.
    pub fn sync_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }

    pub(super) fn address(&self) -> &str {
        &self.0.address
    }

    pub(super) fn user(&self) -> &str {
        &self.0.user
    }

    /// Counts the bytes of requests.
    pub fn count_received(&self, bytes: u64) {
        self.0.counters.received_bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts the bytes of responses.
    pub fn count_sent(&self, bytes: u64) {
        self.0.counters.sent_bytes.fetch_add(bytes, Relaxed);
    }
}

/// Counts the watches of one stream for its client, until this is dropped.
pub(super) struct WatchCount {
    client: Client,
    count: u64,
}

impl WatchCount {
    pub(super) fn of_current_client() -> WatchCount {
        WatchCount { client: Client::current(), count: 0 }
    }

    pub(super) fn set(&mut self, count: usize) {
        let count = count as u64;
        if count != self.count {
            // The addition wraps around, so it also subtracts.
            self.client.0.counters.watches.fetch_add(count.wrapping_sub(self.count), Relaxed);
            self.count = count;
        }
    }
}

impl Drop for WatchCount {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_counts_new_clients_as_other_until_idle_ones_are_forgotten() {
        let mut table = Table::default();
        let mut call = |address: &str, seconds| {
            let counters = table.counters(address, "", Duration::from_secs(seconds));
            counters.calls.fetch_add(1, Relaxed);
            (counters, table.entries.len())
        };
        let _connection = call("connected", 0);
        for n in 0..MAX_CLIENTS + 5 {
            call(&n.to_string(), 0);
        }
        let (other, clients) = call("late", 300);
        assert_eq!((other.calls.load(Relaxed), clients), (7, MAX_CLIENTS + 1));
        call("0", 599);
        call("late", 600);
        let addresses: Vec<_> = table.entries.keys().map(|it| it.0.as_str()).collect();
        assert_eq!(addresses, ["0", "connected", "late", OTHER]);
    }
}
