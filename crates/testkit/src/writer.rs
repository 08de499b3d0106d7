//! A client that writes all the time and remembers what it was promised.
//!
//! Every write has a key of its own. As etcd's clients do not repeat a write that may have been
//! sent, the writer does: on any error it goes on to the next endpoint with the same key, for fifteen
//! seconds. A write fails when nobody acknowledged it by then.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use quorate_io::proto::etcdserverpb::PutRequest;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::wait::{eventually, now};
use super::wire::{block_on, channel, spawn};
use crate::wait::SOON;

/// After this long without an acknowledgement, a write has failed. An election takes a second or
/// two; on a machine that others keep busy it may take several times that.
const GIVE_UP: Duration = Duration::from_secs(15);
/// How many attempts run at once. On a busy machine, retries would otherwise leave the test no
/// processor to read the answers. The wait for a turn counts towards a write's time.
const MAX_ATTEMPTS_AT_ONCE: usize = 64;
/// How long one endpoint may take; a frozen one never answers.
const ATTEMPT: Duration = Duration::from_secs(1);
/// Between two attempts at one write.
const PAUSE: Duration = Duration::from_millis(20);
/// Keys begin with this.
pub const PREFIX: &str = "written/";

/// A promise: this key is in the cluster.
#[derive(Clone, Debug)]
pub struct Acked {
    pub key: String,
    pub latency: Duration,
}

/// The value that belongs to a key, so that a test can tell a wrong one.
pub fn value_of(key: &str) -> Vec<u8> {
    format!("value of {key}").into_bytes()
}

/// A writer that runs until [`Writer::stop`].
pub struct Writer {
    shared: Arc<Shared>,
    task: Option<JoinHandle<()>>,
    status_check: Option<thread::JoinHandle<()>>,
}

struct Shared {
    name: String,
    endpoints: RwLock<Vec<(String, KvClient<Channel>)>>,
    stop: AtomicBool,
    count: AtomicU64,
    /// A permit for each write that is to begin without waiting for its beat.
    extra_writes: Semaphore,
    acked: Mutex<Vec<Acked>>,
    failed: Mutex<Vec<String>>,
}

/// What a writer was promised.
#[derive(Clone, Debug, Default)]
pub struct Written {
    pub acked: Vec<Acked>,
    /// One line for each write that nobody acknowledged, with the last error.
    pub failed: Vec<String>,
}

impl Written {
    /// The longest a write waited for its acknowledgement.
    pub fn slowest(&self) -> Duration {
        self.acked.iter().map(|acked| acked.latency).max().unwrap_or_default()
    }

    /// Panics if a write failed.
    #[track_caller]
    pub fn none_failed(&self) -> &Self {
        assert!(
            self.failed.is_empty(),
            "{} of {} writes failed: {:#?}",
            self.failed.len(),
            self.failed.len() + self.acked.len(),
            &self.failed[..self.failed.len().min(5)]
        );
        self
    }

    /// Panics if a write took longer.
    #[track_caller]
    pub fn none_slower_than(&self, limit: Duration) -> &Self {
        let slow: Vec<_> = self.acked.iter().filter(|acked| acked.latency > limit).collect();
        assert!(
            slow.is_empty(),
            "{} of {} writes took longer than {limit:?}, such as {:?}; the slowest {:?}",
            slow.len(),
            self.acked.len(),
            slow.first(),
            self.slowest()
        );
        self
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Writer {
    /// Begins to write `rate` keys a second to these endpoints.
    pub fn start(endpoints: &[String], rate: u32) -> Writer {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let shared = Arc::new(Shared {
            name: format!("{PREFIX}{}", NEXT.fetch_add(1, Ordering::Relaxed)),
            endpoints: RwLock::new(Vec::new()),
            stop: AtomicBool::new(false),
            count: AtomicU64::new(0),
            extra_writes: Semaphore::new(0),
            acked: Mutex::default(),
            failed: Mutex::default(),
        });
        let mut writer = Writer { shared, task: None, status_check: None };
        writer.use_endpoints(endpoints);
        let shared = Arc::clone(&writer.shared);
        writer.task = Some(spawn(write(shared, Duration::from_secs(1) / rate)));
        writer
    }

    /// Makes [`Writer::stop`] panic if no write has succeeded for fifteen seconds in which `is_healthy`
    /// was always true. It is asked only while the writes fail.
    pub fn with_status_check(mut self, is_healthy: impl Fn() -> bool + Send + 'static) -> Writer {
        let shared = Arc::clone(&self.shared);
        self.status_check = Some(thread::spawn(move || {
            let (mut acked, mut since, mut asked_at) = (0, now(), now());
            while !shared.stop.load(Ordering::Relaxed) {
                thread::sleep(5 * PAUSE);
                let count = lock(&shared.acked).len();
                if std::mem::replace(&mut acked, count) != count {
                    since = now();
                } else if since.max(asked_at).elapsed() >= GIVE_UP / 3 {
                    let is_too_long = since.elapsed() >= GIVE_UP;
                    if is_healthy() {
                        assert!(!is_too_long, "the status says healthy while all writes fail");
                    } else {
                        since = now();
                    }
                    asked_at = now();
                }
            }
        }));
        self
    }

    /// Goes on with other endpoints.
    pub fn use_endpoints(&self, endpoints: &[String]) {
        self.use_channels(endpoints.iter().map(|it| (it.clone(), channel(it))).collect());
    }

    /// Goes on with other endpoints, on these connections to them.
    pub fn use_channels(&self, channels: Vec<(String, Channel)>) {
        let clients = channels.into_iter().map(|(url, it)| (url, KvClient::new(it)));
        *self.shared.endpoints.write().unwrap_or_else(PoisonError::into_inner) = clients.collect();
    }

    /// How many writes were acknowledged so far.
    pub fn acked(&self) -> usize {
        lock(&self.shared.acked).len()
    }

    /// Waits until the cluster has taken `more` writes from now on.
    #[track_caller]
    pub fn goes_on(&self, more: usize) {
        self.wait_for_acked(self.acked() + more);
    }

    /// Begins `count` further writes at once, and waits until the cluster has taken as many. This is
    /// for a test that needs the keys, and not the time that [`Writer::goes_on`] takes for them.
    #[track_caller]
    pub fn writes_at_once(&self, count: usize) {
        let wanted = self.acked() + count;
        self.shared.extra_writes.add_permits(count);
        self.wait_for_acked(wanted);
    }

    #[track_caller]
    fn wait_for_acked(&self, wanted: usize) {
        eventually("more writes", SOON, || {
            let acked = self.acked();
            if acked < wanted { Err(format!("{acked} of {wanted}")) } else { Ok(()) }
        });
    }

    /// Lets the writes under way end, and tells what was promised.
    pub fn stop(mut self) -> Written {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(check) = self.status_check.take() {
            check.join().expect("the status is true");
        }
        if let Some(task) = self.task.take() {
            block_on(task).expect("the writer does not panic");
        }
        Written {
            acked: std::mem::take(&mut *lock(&self.shared.acked)),
            failed: std::mem::take(&mut *lock(&self.shared.failed)),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

/// Begins a write at each beat, whatever became of the ones before.
async fn write(shared: Arc<Shared>, beat: Duration) {
    let mut beats = tokio::time::interval(beat);
    let mut under_way = JoinSet::new();
    let attempts = Arc::new(Semaphore::new(MAX_ATTEMPTS_AT_ONCE));
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::select! {
            _ = beats.tick() => {}
            Ok(permit) = shared.extra_writes.acquire() => permit.forget(),
        }
        while under_way.try_join_next().is_some() {}
        let number = shared.count.fetch_add(1, Ordering::Relaxed);
        under_way.spawn(write_one(Arc::clone(&shared), Arc::clone(&attempts), number));
    }
    while under_way.join_next().await.is_some() {}
}

async fn write_one(shared: Arc<Shared>, attempts: Arc<Semaphore>, number: u64) {
    let key = format!("{}/{number:08}", shared.name);
    let request =
        PutRequest { key: key.clone().into(), value: value_of(&key).into(), ..Default::default() };
    let begun: Instant = now();
    let mut turn = usize::try_from(number).unwrap_or(0);
    loop {
        let (endpoint, mut client) = {
            let endpoints = shared.endpoints.read().unwrap_or_else(PoisonError::into_inner);
            endpoints[turn % endpoints.len()].clone()
        };
        let permit = attempts.acquire().await;
        // After a long outage, the writes that have waited in vain must not each take another second.
        let limit = if begun.elapsed() < GIVE_UP { ATTEMPT } else { Duration::ZERO };
        let answer = timeout(limit, client.put(request.clone())).await;
        drop(permit);
        let why = match answer {
            Ok(Ok(_)) => {
                let latency = begun.elapsed();
                lock(&shared.acked).push(Acked { key, latency });
                return;
            }
            Ok(Err(status)) => format!("{:?} {}", status.code(), status.message()),
            Err(_) => format!("no answer in {limit:?}"),
        };
        if begun.elapsed() >= GIVE_UP {
            lock(&shared.failed).push(format!("{key}: {endpoint}: {why}"));
            return;
        }
        turn += 1;
        sleep(PAUSE).await;
    }
}
