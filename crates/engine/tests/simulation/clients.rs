//! Clients that ask any member for something, and remember what they were told.

use std::time::Duration;

use bytes::Bytes;
use quorate_engine::api::simulated::call_kv;
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{Operation, OperationResponse};
use quorate_engine::platform::simulated::{random_below, random_bool};
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::response_op::Response as Answered;
use quorate_io::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_io::proto::mvccpb::KeyValue;

use super::cluster::{Life, Shared};
use super::history::{Asked, Told, Value};

/// Keys that there are; few, so that clients meet.
const KEYS: u64 = 5;
/// After so long a client gives up.
const PATIENCE: Duration = Duration::from_secs(8);

fn key() -> String {
    format!("k{}", random_below(KEYS))
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// What a client keeps in mind.
#[derive(Default)]
struct Mind {
    number: usize,
    serial: u64,
    /// A key, and what it held.
    last: Option<(String, Value)>,
    /// The last revision it was told.
    revision: i64,
    /// Its lease.
    lease: Option<i64>,
}

/// A client, until the run is over.
pub async fn client(world: Shared, number: usize, reads_locally: bool) {
    let mut over = world.is_over.subscribe();
    let mut mind = Mind { number, ..Mind::default() };
    while !*over.borrow_and_update() {
        tokio::time::sleep(Duration::from_micros(random_below(40_000))).await;
        let running = world.running();
        if running.is_empty() {
            continue;
        }
        let chosen = usize::try_from(random_below(running.len() as u64)).unwrap_or(0);
        let (_, life) = running[chosen].clone();
        let asked = mind.next();
        let begun = world.history.lock().begin(asked.clone());
        let mut gone = life.gone.clone();
        let told = tokio::select! {
            biased;
            told = ask(&life, &asked, reads_locally) => told,
            _ = gone.wait_for(|it| *it) => None,
            () = tokio::time::sleep(PATIENCE) => None,
        };
        let Some(told) = told else { continue };
        mind.hear(&asked, &told);
        world.history.lock().end(begun, told);
    }
}

impl Mind {
    fn hear(&mut self, asked: &Asked, told: &Told) {
        self.revision = self.revision.max(told.revision);
        match asked {
            Asked::Put { lease: 1.., .. } | Asked::Past { .. } | Asked::Compact { .. } => {}
            Asked::Put { key, value, .. } => self.last = Some((key.clone(), value.clone())),
            Asked::Swap { puts, .. } if told.done => self.last = puts.last().cloned(),
            Asked::Grant { lease, .. } => self.lease = Some(*lease),
            Asked::KeepAlive { .. } if told.done => {}
            Asked::KeepAlive { .. } | Asked::Revoke { .. } => self.lease = None,
            _ => {
                let found = told.found.first();
                let found = found.map(|(key, value, _)| (key.clone(), value.clone()));
                self.last = found.or(self.last.take());
            }
        }
    }

    fn next(&mut self) -> Asked {
        self.serial += 1;
        let padding = "_".repeat(if random_bool(10) { 200 } else { 0 });
        let value = |n: u64| format!("c{}-{}.{n}{padding}", self.number, self.serial);
        match random_below(100) {
            0..28 => Asked::Put { key: key(), value: value(0), lease: 0 },
            28..35 => Asked::Delete { key: key() },
            35..37 => Asked::DeleteAll,
            37..58 => {
                let (key, expect) = match &self.last {
                    Some((key, value)) if random_bool(80) => (key.clone(), Some(value.clone())),
                    _ => (key(), None),
                };
                let mut puts = vec![(key.clone(), value(0))];
                let other = self::key();
                if other != key {
                    puts.push((other, value(1)));
                }
                Asked::Swap { key, expect, puts }
            }
            58..80 => Asked::Get { key: key() },
            80..84 => Asked::All,
            84..88 => Asked::Past { key: key(), revision: self.before(60) },
            88..90 => Asked::Compact { revision: self.before(30), physical: random_bool(50) },
            _ => self.about_a_lease(value(0)),
        }
    }

    /// A revision of late.
    fn before(&self, most: u64) -> i64 {
        (self.revision - random_below(most).cast_signed()).max(1)
    }

    fn about_a_lease(&mut self, value: Value) -> Asked {
        let Some(lease) = self.lease else {
            let serial = 1000 * (self.number as u64 + 1) + self.serial;
            let ttl = 1 + random_below(3).cast_signed();
            return Asked::Grant { lease: serial.cast_signed(), ttl };
        };
        match random_below(100) {
            0..40 => Asked::Put { key: format!("l{lease}.{}", random_below(3)), value, lease },
            40..85 => Asked::KeepAlive { lease },
            85..92 => Asked::Revoke { lease },
            // It is left alone, and ends.
            _ => {
                self.lease = None;
                Asked::KeepAlive { lease }
            }
        }
    }
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), lease, ..PutRequest::default() }
}

fn range(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..RangeRequest::default() }
}

fn all_keys() -> RangeRequest {
    RangeRequest { range_end: bytes("l"), ..range("k") }
}

/// The request for the KV service, if that is the one to ask.
fn kv_request(asked: &Asked) -> Option<Request> {
    // The caller passes the read barrier itself, so that a learner is read too.
    let read = |it| Request::RequestRange(RangeRequest { serializable: true, ..it });
    let delete = |RangeRequest { key, range_end, .. }| {
        Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
    };
    Some(match asked {
        Asked::Get { key } => read(range(key)),
        Asked::Past { key, revision } => read(RangeRequest { revision: *revision, ..range(key) }),
        Asked::All => read(all_keys()),
        Asked::Put { key, value, lease } => Request::RequestPut(put(key, value, *lease)),
        Asked::Delete { key } => delete(range(key)),
        Asked::DeleteAll => delete(all_keys()),
        Asked::Swap { key, expect, puts } => {
            let (target, union) = match expect {
                Some(value) => (CompareTarget::Value, TargetUnion::Value(bytes(value))),
                None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
            };
            let compare = Compare {
                result: CompareResult::Equal as i32,
                target: target as i32,
                key: bytes(key),
                target_union: Some(union),
                ..Compare::default()
            };
            let op = |request| RequestOp { request: Some(request) };
            let success =
                puts.iter().map(|it| op(Request::RequestPut(put(&it.0, &it.1, 0)))).collect();
            let failure = vec![op(Request::RequestRange(all_keys()))];
            Request::RequestTxn(TxnRequest { compare: vec![compare], success, failure })
        }
        _ => return None,
    })
}

fn found(pairs: &[KeyValue]) -> Vec<(String, Value, i64)> {
    let text = |it: &Bytes| String::from_utf8_lossy(it).into_owned();
    pairs.iter().map(|kv| (text(&kv.key), text(&kv.value), kv.mod_revision)).collect()
}

const REFUSED: Told = Told { revision: 0, done: false, found: Vec::new() };

/// Asks; `None` if it is not known what came of it.
async fn ask(life: &Life, asked: &Asked, reads_locally: bool) -> Option<Told> {
    let operation = match *asked {
        Asked::KeepAlive { lease } => {
            return Some(Told { done: life.node.renew_lease(lease).await.ok()? > 0, ..REFUSED });
        }
        Asked::Compact { revision, physical } => {
            Operation::Compact(CompactionRequest { revision, physical })
        }
        Asked::Grant { lease, ttl } => Operation::LeaseGrant(LeaseGrantRequest { id: lease, ttl }),
        Asked::Revoke { lease } => Operation::LeaseRevoke(LeaseRevokeRequest { id: lease }),
        _ => return ask_kv(life, kv_request(asked)?, reads_locally).await,
    };
    let answer = match life.node.propose(operation).await {
        Err(ApiError::Compacted | ApiError::LeaseNotFound) => return Some(REFUSED),
        answer => answer.ok()?,
    };
    if matches!(asked, Asked::Compact { physical: true, .. }) {
        life.node.wait_physical_compaction().await.ok()?;
    }
    let revision = match answer {
        OperationResponse::Compact(it) => it.header?.revision,
        OperationResponse::LeaseGrant(it) => it.header?.revision,
        // It may stand as a change or behind one.
        OperationResponse::LeaseRevoke(_) => 0,
        other => panic!("{other:?}"),
    };
    Some(Told { revision, done: true, ..REFUSED })
}

async fn ask_kv(life: &Life, request: Request, reads_locally: bool) -> Option<Told> {
    if matches!(request, Request::RequestRange(_)) && !reads_locally {
        life.node.read_barrier().await.ok()?;
    }
    // Now and then the client is so slow that compacted records are reclaimed meanwhile.
    let pause = Duration::from_millis(if random_below(400) == 0 { 2200 } else { 0 });
    let (header, done, pairs) = match call_kv(&life.api, request, pause).await {
        Ok(Answered::ResponseRange(it)) => (it.header, true, it.kvs),
        Ok(Answered::ResponsePut(it)) => (it.header, true, Vec::new()),
        Ok(Answered::ResponseDeleteRange(it)) => (it.header, it.deleted > 0, it.prev_kvs),
        Ok(Answered::ResponseTxn(mut it)) => match it.responses.pop()?.response? {
            Answered::ResponseRange(read) => (it.header, it.succeeded, read.kvs),
            _ => (it.header, it.succeeded, Vec::new()),
        },
        Err(status) => {
            let is = |error: ApiError| status.message() == error.to_string();
            assert!(!is(ApiError::StorageFailed) || *life.gone.borrow(), "{status}");
            return (is(ApiError::Compacted) || is(ApiError::LeaseNotFound)).then_some(REFUSED);
        }
    };
    Some(Told { revision: header?.revision, done, found: found(&pairs) })
}

/// Writes once more, and has to succeed: the cluster is whole.
pub async fn last_word(world: &Shared) -> bool {
    for (_, life) in world.running() {
        let value = format!("last-{}", random_below(u64::MAX));
        let asked = Asked::Put { key: "last".to_owned(), value, lease: 0 };
        let begun = world.history.lock().begin(asked.clone());
        let told = tokio::time::timeout(PATIENCE, ask(&life, &asked, false)).await;
        let Ok(Some(told)) = told else { return false };
        world.history.lock().end(begun, told);
    }
    true
}
