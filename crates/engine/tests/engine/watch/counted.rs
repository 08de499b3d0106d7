//! The watches of each client, as `quoratepb.Usage` reports them.

use std::time::Duration;

use quorate_engine::api::ApiOptions;
use quorate_engine::watch::WatchLimits;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_io::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_io::proto::quoratepb::ClientUsageRequest;
use quorate_io::proto::quoratepb::usage_client::UsageClient;
use tonic::transport::Endpoint;

use crate::watch::support::{PATIENCE, Served, Watching, watch};

const WATCHES: u64 = 30_000;

#[tokio::test]
async fn a_client_with_many_watches_is_named_until_they_end() {
    let client_threads =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let options = ApiOptions {
        client_runtime: Some(client_threads.handle().clone()),
        ..ApiOptions::default()
    };
    let served =
        Served::start_with(options, WatchLimits::default(), Duration::from_secs(600)).await;
    let usage = UsageClient::new(served.channel().await);
    let counters = async |address: &str| {
        let clients =
            usage.clone().clients(ClientUsageRequest {}).await.unwrap().into_inner().clients;
        clients.into_iter().find(|it| it.address == address).unwrap()
    };
    let endpoint = Endpoint::from_shared(format!("http://{}", served.address)).unwrap();
    let channel = endpoint.local_address(Some([127, 0, 0, 2].into())).connect().await.unwrap();
    let mut greedy = Watching::open(channel, false).await.unwrap();
    let requests = greedy.requests.clone().unwrap();
    tokio::spawn(async move {
        for n in 0..WATCHES {
            let request_union = Some(RequestUnion::CreateRequest(watch(&n.to_string())));
            requests.send(WatchRequest { request_union }).await.unwrap();
        }
    });
    for _ in 0..WATCHES {
        assert!(greedy.next().await.created);
    }
    let mut modest = served.watch().await;
    modest.created(watch("k")).await;
    let before = counters("127.0.0.2").await;
    assert_eq!(
        (before.calls, before.watches, counters("127.0.0.1").await.watches),
        (1, WATCHES, 1)
    );

    served.put("7", &"v".repeat(100_000));
    assert_eq!(greedy.next().await.events.len(), 1);
    assert!(
        (100_000..100_100).contains(&(counters("127.0.0.2").await.sent_bytes - before.sent_bytes))
    );

    // A watch ends by its client, by a compaction, or with its stream.
    greedy.cancel(0).await;
    assert!(greedy.next().await.canceled);
    served.compact(served.put("other", ""));
    greedy.created(WatchCreateRequest { start_revision: 1, ..watch("k") }).await;
    assert!(greedy.next().await.canceled);
    assert_eq!(counters("127.0.0.2").await.watches, WATCHES - 1);
    drop(greedy);
    let ended = async {
        while counters("127.0.0.2").await.watches > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, ended).await.unwrap();
    client_threads.shutdown_background();
}
