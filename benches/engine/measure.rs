//! Measures times and memory, and waits for members to answer.

use std::time::{Duration, Instant};

use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::{Process, Signal};
use quorate_testkit::wait::now;
use quorate_testkit::wire::{block_on, channel};
use tokio::sync::mpsc;
use tonic::transport::Channel;

#[allow(clippy::cast_precision_loss, reason = "what is counted here is small")]
pub(crate) fn as_f64(number: u64) -> f64 {
    number as f64
}

pub(crate) fn kib_to_mib(kib: u64) -> f64 {
    as_f64(kib) / 1024.0
}

/// How many seconds an action takes.
pub(crate) fn seconds(action: impl FnOnce()) -> f64 {
    let begun = now();
    action();
    begun.elapsed().as_secs_f64()
}

/// Gives members the time to finish what they write after a load, such as checkpoints.
pub(crate) fn settle() {
    std::thread::sleep(Duration::from_secs(3));
}

/// For each member, the process that serves requests: an etcd, or the node with Quorate's engine.
pub(crate) fn members(cluster: &Cluster) -> Vec<Process> {
    cluster.spec.names().iter().map(|node| cluster.engine(node)).collect()
}

/// The memory of the largest of these processes.
pub(crate) fn largest_mib(processes: &[Process], memory_kib: fn(Process) -> u64) -> f64 {
    kib_to_mib(processes.iter().copied().map(memory_kib).max().unwrap_or(0))
}

/// The processor time that these processes have used so far.
pub(crate) fn cpu_seconds(processes: &[Process]) -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    as_f64(processes.iter().map(|it| it.cpu_ticks()).sum()) / TICKS_PER_SECOND
}

/// Stops `quorate up` and all members in an orderly way, and returns the seconds that this took.
pub(crate) fn stop_seconds(cluster: &Cluster) -> f64 {
    seconds(|| assert_eq!(cluster.interrupt_up(Signal::TERM), Some(0), "{}", cluster.printed()))
}

/// Starts a stopped cluster, and returns the seconds until each member has answered a read.
pub(crate) fn restart_seconds(cluster: &Cluster, timeout: Duration) -> f64 {
    seconds(|| {
        cluster.start_up(&[]);
        for endpoint in cluster.endpoints() {
            time_of_first_success(&[endpoint], timeout, can_read);
        }
    })
}

/// The number of keys in a range.
pub(crate) fn count_keys(channel: &Channel, [key, end]: [&'static str; 2]) -> u64 {
    let (key, range_end) = (key.into(), end.into());
    let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let response = block_on(KvClient::new(channel.clone()).range(request));
    response.expect("the member counts its keys").into_inner().count.unsigned_abs()
}

/// Whether the member at this endpoint acknowledges a put.
pub(crate) async fn can_write(endpoint: String) -> bool {
    let put = PutRequest { key: "after".into(), value: "all".into(), ..Default::default() };
    KvClient::new(channel(&endpoint)).put(put).await.is_ok()
}

/// Whether the member at this endpoint answers a linearizable read.
async fn can_read(endpoint: String) -> bool {
    let range = RangeRequest { key: "after".into(), ..Default::default() };
    KvClient::new(channel(&endpoint)).range(range).await.is_ok()
}

/// Waits until one of these members answers, and returns that moment. Panics if that takes longer
/// than `timeout`.
///
/// `call` makes one call to a member, and returns whether it has succeeded. Every 10 ms, it is
/// called for each member, without waiting for the earlier calls. A call that is made while there
/// is no leader may never be answered, although a later one is answered at once.
pub(crate) fn time_of_first_success<F>(
    endpoints: &[String],
    timeout: Duration,
    call: impl Fn(String) -> F,
) -> Instant
where
    F: Future<Output = bool> + Send + 'static,
{
    const CALL_INTERVAL: Duration = Duration::from_millis(10);
    const CALL_TIMEOUT: Duration = Duration::from_secs(10);
    block_on(async {
        let (answered, mut answers) = mpsc::unbounded_channel();
        let start = now();
        let mut tick = tokio::time::interval(CALL_INTERVAL);
        let mut attempts = tokio::task::JoinSet::new();
        loop {
            tokio::select! {
                Some(at) = answers.recv() => return at,
                _ = tick.tick() => {}
            }
            assert!(start.elapsed() < timeout, "nobody answers: {endpoints:?}");
            while attempts.try_join_next().is_some() {}
            for endpoint in endpoints {
                let (answered, attempt) = (answered.clone(), call(endpoint.clone()));
                attempts.spawn(async move {
                    if tokio::time::timeout(CALL_TIMEOUT, attempt).await == Ok(true) {
                        let _ = answered.send(now());
                    }
                });
            }
        }
    })
}
