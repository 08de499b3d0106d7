//! How events are divided into responses, and what the header of each response promises.

use prost::Message;
use quorate_io::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};

use crate::watch::support::{Served, Watching, watch_range};

/// Reads events with exactly these revisions, and checks that a client could resume after the
/// header of each response.
async fn read_all(stream: &mut Watching, revisions: &[i64]) -> Vec<WatchResponse> {
    let (mut responses, mut received) = (Vec::new(), Vec::new());
    while received.len() < revisions.len() {
        let response = stream.next().await;
        received.extend(response.events.iter().map(|it| it.kv.as_ref().unwrap().mod_revision));
        let header = response.header.unwrap().revision;
        assert_eq!(received, revisions[..revisions.partition_point(|it| *it <= header)]);
        responses.push(response);
    }
    responses
}

#[tokio::test]
async fn the_header_is_never_ahead_of_the_events_while_a_watch_catches_up() {
    let served = Served::start().await;
    let revisions: Vec<_> = (0..2500).map(|n| served.put(&format!("a{n}"), "")).collect();
    let newest = served.put("other", "");
    let mut stream = served.watch().await;
    stream.created(WatchCreateRequest { start_revision: 1, ..watch_range("a", "b") }).await;
    let responses = read_all(&mut stream, &revisions).await;
    assert!(responses.len() > 1);
    assert_eq!(responses.last().unwrap().header.unwrap().revision, newest);
}

#[tokio::test]
async fn previous_values_count_for_the_size_and_a_large_revision_is_sent_alone() {
    let served = Served::start().await;
    let value = "v".repeat(200_000);
    for n in 10..44 {
        served.put(&format!("a{n}"), &value);
    }
    let request = WatchCreateRequest { prev_kv: true, ..watch_range("a", "b") };
    let mut live = served.watch().await;
    live.created(request.clone()).await;
    // The server runs on this thread, so it finds all deletions at once.
    let mut revisions: Vec<_> = (10..23).map(|n| served.delete(&format!("a{n}"), "")).collect();
    revisions.extend([served.delete("a23", "a43"); 20]);
    revisions.push(served.delete("a43", ""));
    let mut resumed = served.watch().await;
    resumed.created(WatchCreateRequest { start_revision: revisions[0], ..request }).await;

    for stream in [&mut live, &mut resumed] {
        let responses = read_all(stream, &revisions).await;
        let counts: Vec<_> = responses.iter().map(|it| it.events.len()).collect();
        assert_eq!(counts, [5, 5, 3, 20, 1]);
        for response in responses {
            assert!(response.encoded_len() < 4 << 20);
            assert!(response.events.iter().all(|it| it.prev_kv.as_ref().unwrap().value == value));
        }
    }
}

#[tokio::test]
async fn the_previous_values_of_a_large_revision_are_read_only_while_it_is_sent() {
    let served = Served::start().await;
    let values: Vec<_> = (100..200).map(|n| n.to_string().repeat(70_000)).collect();
    // A compaction ends only the stream of a client that takes more than ten seconds.
    for (fragment, is_slow) in [(false, false), (true, false), (true, true)] {
        for value in &values {
            served.put(&format!("a{}", &value[..3]), value);
        }
        let start_revision = served.delete("a", "b");
        let mut stream = served.watch().await;
        stream
            .created(WatchCreateRequest {
                start_revision,
                prev_kv: true,
                fragment,
                ..watch_range("a", "b")
            })
            .await;
        let mut events = stream.next().await.events;
        served.compact(start_revision);
        if is_slow {
            // The server runs on this thread, so its time skips ahead too.
            tokio::time::pause();
            tokio::time::sleep(std::time::Duration::from_secs(11)).await;
            tokio::time::resume();
        }
        while events.len() < values.len()
            && let Ok(response) = stream.result().await
        {
            events.extend(response.unwrap().events);
        }
        assert_eq!(events.len() < values.len(), is_slow);
        assert!(
            events
                .iter()
                .zip(&values)
                .all(|(it, value)| it.prev_kv.as_ref().unwrap().value == value)
        );
    }
}
