//! What a put costs when many watch.

use std::time::{Duration, Instant};

use quorate_engine::mvcc::{KeyRange, RecordList, RecordSource, Store};
use quorate_engine::watch::{ChangeListener, NextResponse, WatchHub, WatchLimits, WatchSession};
use quorate_io::proto::etcdserverpb::WatchCreateRequest;

struct Nowhere;

impl RecordSource for Nowhere {
    fn get(
        &self,
        _: quorate_engine::mvcc::Revision,
    ) -> Result<Option<quorate_engine::mvcc::Record>, quorate_engine::mvcc::StoreError> {
        Ok(None)
    }

    fn scan(
        &self,
        _: quorate_engine::mvcc::Revision,
        _: i64,
        _: &mut dyn FnMut(quorate_engine::mvcc::RecordRef<'_>) -> std::ops::ControlFlow<()>,
    ) -> Result<(), quorate_engine::mvcc::StoreError> {
        Ok(())
    }
}

const WATCHES: usize = 10_000;
const PUTS: usize = 20_000;
/// Puts that are measured together.
const SOME: usize = 1000;

fn key(n: usize) -> String {
    format!("/registry/pods/{:05}", n % WATCHES)
}

/// Tells of all changes; what some of them take when nobody else has the machine meanwhile.
fn tell(hub: &WatchHub, changes: &[RecordList]) -> Duration {
    let tell = |some: &[RecordList]| {
        #[allow(clippy::disallowed_methods, reason = "a measurement")]
        let begun = Instant::now();
        for change in some {
            hub.on_applied(change, change.last_revision().unwrap().main);
        }
        begun.elapsed()
    };
    changes.chunks(SOME).map(tell).min().unwrap()
}

#[test]
fn ten_thousand_watches_of_their_own_keys_cost_a_put_what_one_does() {
    let mut store = Store::new(std::sync::Arc::new(Nowhere));
    let mut costs = Vec::new();
    for (what, watches) in [("one", 1), ("keys", WATCHES), ("prefixes", WATCHES)] {
        let hub = WatchHub::new(WatchLimits::default());
        let mut sessions: Vec<WatchSession> =
            (0..100).map(|_| WatchSession::new(&hub, 1 << 20)).collect();
        for n in 0..watches {
            let key = key(n).into_bytes();
            let mut range_end = key.clone();
            *range_end.last_mut().unwrap() += 1;
            let range_end = if what == "prefixes" { range_end } else { Vec::new() };
            let request = WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                ..WatchCreateRequest::default()
            };
            sessions[n % 100].create_watch(&store, &request);
        }
        let mut changes = Vec::new();
        for n in 0..PUTS {
            let mut txn = store.begin_txn();
            txn.put(key(n * 7919).as_bytes(), b"value", 0).unwrap();
            changes.push(txn.commit());
        }
        let took = tell(&hub, &changes);
        println!("{what}: {} ns a put", took.as_nanos() / SOME as u128);
        costs.push(took);
        let mut events = 0;
        for session in &mut sessions {
            while let NextResponse::Response(answer) = session.next_response() {
                events += answer.events.len();
            }
        }
        assert_eq!(events, if watches == 1 { PUTS / WATCHES } else { PUTS });
        assert_eq!(hub.counts().lagging, 0);
    }
    // O(watches) would be thousands of times as much; a machine under load is not.
    let limit = (costs[0] * 100).max(Duration::from_millis(50));
    assert!(costs[1] < limit && costs[2] < limit, "{costs:?}");
    let all = KeyRange::From("".into());
    assert_eq!(store.range(&all, 0, 1, false).unwrap().count, i64::try_from(WATCHES).unwrap());
}

/// Time in the square of the number of watches would be minutes here.
#[test]
fn very_many_watches_of_one_range_overflow_and_end_at_once_and_each_gets_whole_revisions() {
    const COUNT: usize = 100_000;
    const CHANGES: usize = 20;
    let mut store = Store::new(std::sync::Arc::new(Nowhere));
    let hub = WatchHub::new(WatchLimits::default());
    let mut session = WatchSession::new(&hub, 1 << 20);
    let request = WatchCreateRequest {
        key: "/".into(),
        range_end: "0".into(),
        ..WatchCreateRequest::default()
    };
    for _ in 0..COUNT {
        session.create_watch(&store, &request);
    }
    let mut txn = store.begin_txn();
    for n in 0..CHANGES {
        txn.put(key(n).as_bytes(), b"value", 0).unwrap();
    }
    let changes = txn.commit();
    #[allow(clippy::disallowed_methods, reason = "a measurement")]
    let begun = Instant::now();
    hub.on_applied(&changes, store.revision());
    assert_eq!(usize::try_from(hub.counts().lagging), Ok(COUNT));
    let mut responses = 0;
    while responses < 10 {
        match session.next_response() {
            NextResponse::Response(it) if it.created => {}
            NextResponse::Response(it) => {
                assert_eq!(it.events.len(), CHANGES);
                responses += 1;
            }
            _ => assert!(session.read_store(&store).unwrap().is_none()),
        }
    }
    for _ in 0..COUNT {
        session.create_watch(&store, &request);
    }
    drop(session);
    assert!(begun.elapsed() < Duration::from_secs(30), "{:?}", begun.elapsed());
    assert_eq!((hub.counts().watches, hub.counts().lagging), (0, 0));
}
