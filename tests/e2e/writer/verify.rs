//! What each member holds of what was promised, read from the member itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::{HashKvRequest, RangeRequest, RangeResponse};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::endpoints::Endpoints;
use super::{PREFIX, key, value};

/// How long members get to hold the same.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long one call may take.
const CALL: Duration = Duration::from_secs(10);

/// What was found; good if `faults` is empty.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Verified {
    members: usize,
    promised: usize,
    revision: i64,
    faults: Vec<String>,
}

/// Compares every member with what was promised, and with each other.
pub(crate) async fn verify(
    endpoints: &Endpoints,
    promised: &BTreeSet<usize>,
    members: usize,
) -> Verified {
    let mut verified = Verified { promised: promised.len(), ..Verified::default() };
    // After a partition, TCP's back-off can keep an old connection silent for as long again.
    endpoints.reconnect().await;

    let begun = Instant::now();
    let revision = loop {
        endpoints.refresh().await;
        match agreed(&endpoints.all(), members).await {
            Ok(revision) => break revision,
            Err(why) if begun.elapsed() > PATIENCE => {
                verified.faults.push(why);
                return verified;
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    };
    verified.revision = revision;
    for (address, channel) in endpoints.all() {
        verified.members += 1;
        if let Err(why) = holds(channel, promised).await {
            verified.faults.push(format!("{address}: {why}"));
        }
    }
    verified.faults.extend(compare_hashes(&endpoints.all(), revision).await.err());
    verified
}

/// A hash depends on the compacted revision, so all are read again if a compaction came in between.
///
/// They are then read at the current revision, without naming it. At a named revision that has been
/// compacted since, a member repeats its former answer, as etcd does.
async fn compare_hashes(all: &[(SocketAddr, Channel)], revision: i64) -> Result<(), String> {
    let (begun, mut request) = (Instant::now(), HashKvRequest { revision });
    loop {
        let (mut hashes, mut compacted) = (BTreeMap::new(), BTreeSet::new());
        for (address, channel) in all {
            let mut client = MaintenanceClient::new(channel.clone());
            let answer = match timeout(CALL, client.hash_kv(request)).await {
                Ok(Ok(answer)) => answer.into_inner(),
                other => return Err(format!("{address}: no hash: {other:?}")),
            };
            hashes.insert(answer.hash, address);
            compacted.insert(answer.compact_revision);
        }
        if hashes.len() <= 1 {
            return Ok(());
        }
        if compacted.len() == 1 || (request.revision == 0 && begun.elapsed() > PATIENCE) {
            return Err(format!(
                "members differ at revision {revision}, compacted to {compacted:?}: {hashes:?}"
            ));
        }
        println!("the hashes are of different compactions: {compacted:?}");
        request = HashKvRequest::default();
        sleep(Duration::from_millis(100)).await;
    }
}

/// The revision that all members are at.
async fn agreed(all: &[(SocketAddr, Channel)], members: usize) -> Result<i64, String> {
    if all.len() != members {
        return Err(format!("{} addresses for {members} members", all.len()));
    }
    let mut revisions = BTreeSet::new();
    for (address, channel) in all {
        let answer = local(channel.clone(), RangeRequest { count_only: true, ..all_keys() }).await;
        let answer = answer.map_err(|why| format!("{address}: {why}"))?;
        revisions.insert(answer.header.map_or_default(|it| it.revision));
    }
    match revisions.pop_first() {
        Some(revision) if revisions.is_empty() => Ok(revision),
        lowest => Err(format!("revisions differ: {lowest:?} and {revisions:?}")),
    }
}

fn all_keys() -> RangeRequest {
    let end = PREFIX.replace('/', "0");
    RangeRequest { key: PREFIX.into(), range_end: end.into(), ..RangeRequest::default() }
}

async fn local(channel: Channel, request: RangeRequest) -> Result<RangeResponse, String> {
    // tonic's own limit of 4 MiB is soon reached.
    let mut client = KvClient::new(channel).max_decoding_message_size(1 << 28);
    let request = RangeRequest { serializable: true, ..request };
    match timeout(CALL, client.range(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("{:?} {}", status.code(), status.message())),
        Err(_) => Err(format!("no answer in {CALL:?}")),
    }
}

async fn holds(channel: Channel, promised: &BTreeSet<usize>) -> Result<(), String> {
    let held = local(channel, all_keys()).await?;
    let held: BTreeMap<Vec<u8>, Vec<u8>> =
        held.kvs.into_iter().map(|it| (it.key.into(), it.value.into())).collect();
    let of = |number: usize| held.get(key(number).as_bytes());
    let missing: Vec<_> = promised.iter().filter(|n| of(**n).is_none()).collect();
    let wrong: Vec<_> = promised
        .iter()
        .filter(|n| of(**n).is_some_and(|held| *held != value(**n).into_bytes()))
        .collect();
    if missing.is_empty() && wrong.is_empty() {
        return Ok(());
    }
    let first = |of: &[&usize]| of.first().map(|n| key(**n));
    Err(format!(
        "{} of {} acknowledged keys are gone, such as {:?}; {} have another value, such as {:?}",
        missing.len(),
        promised.len(),
        first(&missing),
        wrong.len(),
        first(&wrong)
    ))
}

/// The revision of the last write that the cluster has. All addresses are asked, because the
/// headless Service also lists former members whose machines are cut off.
pub(crate) async fn last_write(endpoints: &Endpoints) -> Result<i64, String> {
    let asked = endpoints.all().into_iter().map(|(_, channel)| last_write_at(channel));
    let (revisions, errors): (Vec<_>, Vec<_>) =
        join_all(asked).await.into_iter().partition(Result::is_ok);
    revisions.into_iter().flatten().max().ok_or_else(|| format!("no member has a key: {errors:?}"))
}

async fn last_write_at(channel: Channel) -> Result<i64, String> {
    let held = local(channel, RangeRequest { keys_only: true, ..all_keys() });
    let held = timeout(CALL / 3, held).await.map_err(|it| it.to_string())??;
    held.kvs.iter().map(|it| it.mod_revision).max().ok_or_else(|| "no key".to_owned())
}
