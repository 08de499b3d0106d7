//! Measures what many leases with one key each cost.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate_io::proto::etcdserverpb as pb;
use quorate_testkit::process::Process;
use quorate_testkit::wait::now;
use quorate_testkit::wire::{block_on, channel};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::engine::{LARGE_CLUSTER_TIMEOUT, leader_url};
use crate::measure::{as_f64, count_keys, largest_mib, members, seconds};
use crate::parts::Trial;
use crate::table::Goal::{Linear, SteadyRate};

/// The number of clients; each has one call in progress. They share one connection.
const CLIENTS: usize = 100;
/// The time to live of each lease, in seconds. In this time, all leases can be granted, get their
/// keys and be kept alive.
const TTL_SECONDS: i64 = 30;
/// The prefix of all keys with a lease, and the end of their range.
const KEY_RANGE: [&str; 2] = ["leased/", "leased0"];

/// Grants leases, attaches a key to each, keeps them alive once and lets them expire.
pub(crate) fn leases(trial: &mut Trial) {
    let cluster = trial.engine.large_cluster(trial.options.members);
    let channel = channel(&leader_url(&cluster));
    let ids: Vec<i64> = (1..=trial.size.cast_signed()).collect();
    let shares = || ids.chunks(ids.len().div_ceil(CLIENTS));

    let granted = run_clients(shares().map(|ids| grant(channel.clone(), ids)));
    trial.record("grant, 100 clients", as_f64(trial.size) / granted, "/s", SteadyRate);
    let attached = run_clients(shares().map(|ids| attach(channel.clone(), ids)));
    trial.record("put with a lease, 100 clients", as_f64(trial.size) / attached, "/s", SteadyRate);
    assert_eq!(count_keys(&channel, KEY_RANGE), trial.size, "not every lease has its key");
    let memory = largest_mib(&members(&cluster), Process::resident_kib);
    trial.record("RSS, largest member", memory, "MiB", Linear);

    let begun = now();
    let kept = run_clients(shares().map(|ids| keep_alive(channel.clone(), ids)));
    trial.record("all kept alive once, 100 streams", kept, "s", Linear);
    trial.record("first due to last key gone", wait_for_expiry(&channel, begun), "s", Linear);
}

/// Runs these clients at the same time, and returns the seconds until the last one has finished.
fn run_clients(clients: impl Iterator<Item = impl Future<Output = Result<(), Status>>>) -> f64 {
    seconds(|| {
        block_on(try_join_all(clients)).expect("no call fails");
    })
}

/// Grants leases with these IDs, one after the other.
async fn grant(channel: Channel, ids: &[i64]) -> Result<(), Status> {
    let mut client = pb::lease_client::LeaseClient::new(channel);
    for id in ids {
        let answer =
            client.lease_grant(pb::LeaseGrantRequest { ttl: TTL_SECONDS, id: *id }).await?;
        assert_eq!(answer.into_inner().ttl, TTL_SECONDS);
    }
    Ok(())
}

/// Writes a key for each of these leases. The key is deleted when its lease expires.
async fn attach(channel: Channel, ids: &[i64]) -> Result<(), Status> {
    let mut client = pb::kv_client::KvClient::new(channel);
    for id in ids {
        let key = format!("{}{id:08}", KEY_RANGE[0]).into();
        let value = vec![b'v'; 256].into();
        let put = pb::PutRequest { key, value, lease: *id, ..Default::default() };
        client.put(put).await?;
    }
    Ok(())
}

/// Keeps each of these leases alive once. One stream carries all requests, and their responses are
/// read afterwards.
async fn keep_alive(channel: Channel, ids: &[i64]) -> Result<(), Status> {
    let mut client = pb::lease_client::LeaseClient::new(channel);
    let requests: Vec<_> = ids.iter().map(|id| pb::LeaseKeepAliveRequest { id: *id }).collect();
    let requests = Request::new(futures_util::stream::iter(requests));
    let mut answers = client.lease_keep_alive(requests).await?.into_inner();
    for _ in ids {
        let answer = answers.message().await?;
        assert_eq!(answer.map(|it| it.ttl), Some(TTL_SECONDS), "a lease had ended");
    }
    Ok(())
}

/// Waits until all leases have expired and their keys are deleted. `kept_alive` is the moment at
/// which the first lease was kept alive. Returns the seconds from the earliest expiry that this
/// allows to the deletion of the last key.
fn wait_for_expiry(channel: &Channel, kept_alive: Instant) -> f64 {
    let earliest_expiry = kept_alive + Duration::from_secs(TTL_SECONDS.unsigned_abs());
    while count_keys(channel, KEY_RANGE) > 0 {
        assert!(kept_alive.elapsed() < LARGE_CLUSTER_TIMEOUT, "leases do not end");
        std::thread::sleep(Duration::from_millis(20));
    }
    let delay = now().checked_duration_since(earliest_expiry);
    delay.expect("no lease ends before its time").as_secs_f64()
}
