//! Watchers that go from member to member, and must hear of every change once and in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::api::watch::watch_service;
use quorate_engine::api_error::ApiError;
use quorate_engine::platform::simulated::{random_below, random_bool};
use quorate_io::proto::etcdserverpb::watch_client::WatchClient;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_io::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_io::proto::mvccpb::KeyValue;
use tonic::Status;

use super::cluster::{Life, Shared};
use super::history::{Asked, Asking, Changes, Event, History};

/// What a watcher was told.
#[derive(Default)]
pub struct Heard {
    changes: Changes,
    /// From where on it asked, and where what is left began.
    gaps: Vec<(i64, i64)>,
}

impl Heard {
    /// The next revision it wants.
    fn next(&self) -> i64 {
        let gone = self.gaps.last().map_or(1, |it| it.1);
        self.changes.last_key_value().map_or(1, |it| it.0 + 1).max(gone)
    }
}

/// A watcher of all keys from the first revision on, until the run is over; what it heard.
pub async fn watcher(world: Shared) -> Heard {
    let mut heard = Heard::default();
    let over = world.is_over.subscribe();
    loop {
        let running = world.running();
        if !running.is_empty() {
            let chosen = usize::try_from(random_below(running.len() as u64)).unwrap_or(0);
            let (_, life) = running[chosen].clone();
            let mut gone = life.gone.clone();
            let mut over = over.clone();
            // Now and then it leaves of its own accord.
            let stay = Duration::from_millis(100 + random_below(3000));
            tokio::select! {
                biased;
                ended = hear(&world, &life, &mut heard) => {
                    let has_failed = ended.is_err_and(|it| it.message() == ApiError::StorageFailed.to_string());
                    assert!(!has_failed || *life.gone.borrow(), "a watch cannot read the store");
                }
                _ = gone.wait_for(|it| *it) => {}
                _ = over.wait_for(|it| *it) => return heard,
                () = tokio::time::sleep(stay) => {}
            }
        }
        if *over.borrow() {
            return heard;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn hear(world: &Shared, life: &Life, heard: &mut Heard) -> Result<(), Status> {
    let prev_kv = random_bool(60);
    let create = WatchCreateRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"m"),
        start_revision: heard.next(),
        prev_kv,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let service =
        watch_service(Arc::clone(&life.api), Arc::clone(&life.hub), Duration::from_secs(600));
    let opened = WatchClient::new(service).watch(futures_util::stream::iter([request])).await;
    let mut responses = opened?.into_inner();
    while let Some(response) = responses.message().await? {
        let next = heard.next();
        if response.canceled {
            assert!(response.compact_revision > next, "a watch was cancelled: {response:?}");
            heard.gaps.push((next, response.compact_revision));
            break;
        }
        for event in response.events {
            let kv = event.kv.expect("an event has a pair");
            if kv.mod_revision < next.max(heard.next() - 1) {
                world.violated(format!("an event of {} comes late", kv.mod_revision));
            }
            if prev_kv {
                check_previous(world, &kv, event.prev_kv);
            }
            let event =
                Event { key: text(&kv.key), value: (event.r#type == 0).then(|| text(&kv.value)) };
            heard.changes.entry(kv.mod_revision).or_default().push(event);
        }
        if random_bool(3) {
            tokio::time::sleep(Duration::from_millis(random_below(400))).await;
        }
    }
    Ok(())
}

/// The previous value may be missing only if somebody has asked to compact it.
fn check_previous(world: &Shared, kv: &KeyValue, previous: Option<KeyValue>) {
    let (changes, got) = (world.changes.lock(), previous.map(|it| text(&it.value)));
    // The history can be read a moment before its last changes are reported.
    if !changes.contains_key(&kv.mod_revision) {
        return;
    }
    let mut earlier = changes.range(..kv.mod_revision).rev().flat_map(|it| it.1);
    let expected = earlier.find(|it| it.key == kv.key).and_then(|it| it.value.clone());
    let compacts = |it: &Asking| matches!(it.asked, Asked::Compact { revision, .. } if revision >= kv.mod_revision);
    if got != expected && (got.is_some() || !world.history.lock().all.iter().any(compacts)) {
        world.violated(format!("{kv:?} has replaced {expected:?}, not {got:?}"));
    }
}

/// What is wrong with what a watcher heard.
pub fn check(heard: &Heard, changes: &Changes, history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    for (from, to) in &heard.gaps {
        if !history.was_compacted(*to) {
            wrong.push(format!("a watcher from {from} on was told of a compaction at {to}"));
        }
    }
    let Some((last, _)) = heard.changes.last_key_value() else { return wrong };
    let is_gone = |at: i64| heard.gaps.iter().any(|(from, to)| (*from..*to).contains(&at));
    let expected = changes.range(..=*last).filter(|it| !is_gone(*it.0));
    let all = heard.changes.iter().map(Some).chain(std::iter::repeat(None));
    for (expected, heard) in expected.map(Some).zip(all) {
        if expected != heard {
            wrong.push(format!("a watcher heard {heard:?} where {expected:?} was"));
            return wrong;
        }
    }
    wrong
}
