//! Responses that are larger than the memory which they may take.

use futures_util::future::join_all;
use quorate_engine::api::ApiOptions;
use quorate_engine::apply::{NO_QUOTA, Operation, ReadRequest};
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::range_request::SortTarget;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;

use crate::api::support::{Served, get, put};

fn put_and_read(range: &RangeRequest) -> TxnRequest {
    let success = [Request::RequestPut(put("x", "")), Request::RequestRange(range.clone())]
        .map(|request| RequestOp { request: Some(request) });
    TxnRequest { success: success.into(), ..TxnRequest::default() }
}

#[tokio::test]
async fn deleted_keys_do_not_count_towards_a_response_unless_it_reads_their_revision() {
    let options = ApiOptions { memory_limit: 20 << 20, ..ApiOptions::default() };
    let served = Served::start_with(options, NO_QUOTA).await;
    for number in 0..60 {
        let long_key = format!("k{number}{}", "-".repeat(100_000));
        served.replica.apply(&Operation::Put(put(&long_key, ""))).unwrap();
    }

    let mut client = KvClient::new(served.channel().await);
    let keys = RangeRequest { range_end: "l".into(), keys_only: true, ..get("k") };
    assert_eq!(client.range(keys.clone()).await.unwrap_err().code(), Code::ResourceExhausted);

    let deletion = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted = client.delete_range(deletion).await.unwrap().into_inner();
    client.put(put("k", "")).await.unwrap();
    assert_eq!(client.range(keys.clone()).await.unwrap().into_inner().kvs.len(), 1);
    client.txn(put_and_read(&keys)).await.unwrap();

    // The estimate follows the one key that is left, however large its value is.
    client.put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    let sorted = RangeRequest { sort_target: SortTarget::Value.into(), ..keys.clone() };
    let estimate = served.replica.read(|state| sorted.cost(&state.kv)).memory;
    assert_eq!(estimate >> 10, 1 << 10);

    let former = RangeRequest { revision: deleted.header.unwrap().revision - 1, ..keys };
    assert_eq!(client.range(former).await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn lists_take_turns_and_what_never_fits_is_refused_with_the_name_of_the_limit() {
    let served = Served::start_with(
        ApiOptions { memory_limit: 20 << 20, ..ApiOptions::default() },
        NO_QUOTA,
    )
    .await;
    let pairs: Vec<_> =
        (1000..2500).map(|n| put(&format!("k{n}"), &n.to_string().repeat(1024))).collect();
    for it in &pairs {
        served.replica.apply(&Operation::Put(it.clone())).unwrap();
    }
    let mut client = KvClient::new(served.channel().await).max_decoding_message_size(usize::MAX);
    let all = RangeRequest { range_end: "l".into(), ..get("k") };

    // tonic decodes the compressed requests, and the server's own code the others.
    let clients =
        [client.clone(), client.clone().send_compressed(Gzip)].into_iter().cycle().take(6);
    let lists =
        join_all(clients.map(async |mut it| it.range(all.clone()).await.unwrap().into_inner().kvs))
            .await;
    for kvs in &lists {
        assert!(
            kvs.iter()
                .map(|it| (&it.key, &it.value))
                .eq(pairs.iter().map(|it| (&it.key, &it.value)))
        );
    }
    let keys =
        client.range(RangeRequest { keys_only: true, ..all.clone() }).await.unwrap().into_inner();
    assert!(keys.kvs.iter().map(|it| &it.key).eq(pairs.iter().map(|it| &it.key)));

    let sorted = RangeRequest { sort_target: SortTarget::Value.into(), ..all };
    let other_branch =
        TxnRequest { failure: put_and_read(&sorted).success, ..TxnRequest::default() };
    for txn in [put_and_read(&sorted), other_branch] {
        assert_eq!(client.txn(txn).await.unwrap_err().code(), Code::ResourceExhausted);
    }
    assert_eq!(client.range(get("x")).await.unwrap().into_inner().count, 0);
    let refusal = client.range(sorted.clone()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("QUORATE_MEMORY_LIMIT"), "{refusal}");
    for (limit, status, values) in [(100, 200, 100), (0, 429, 0)] {
        let json = format!(r#"{{"key":"aw==","range_end":"bA==","limit":{limit}}}"#);
        let answer = served.http("POST", "/v3/kv/range", Some(&json)).await;
        assert_eq!((answer.status, answer.body.matches(r#""value""#).count()), (status, values));
    }

    // The estimate counts all keys of the range, but the filter leaves ten.
    let newest = RangeRequest { min_mod_revision: lists[0][1490].mod_revision, ..sorted.clone() };
    assert_eq!(client.range(newest.clone()).await.unwrap().into_inner().kvs.len(), 10);
    client.txn(put_and_read(&newest)).await.unwrap();

    let deletion = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let deleted = client.delete_range(deletion).await.unwrap().into_inner();
    assert!(deleted.prev_kvs == lists[0]);

    // The tombstones make the estimate small, but the values before them are as large as ever.
    let former = RangeRequest { revision: deleted.header.unwrap().revision - 1, ..sorted };
    let refusal = client.range(former.clone()).await.unwrap_err();
    assert!(refusal.message().contains("QUORATE_MEMORY_LIMIT"), "{refusal}");
    let fewer = client.range(RangeRequest { range_end: "k2".into(), ..former }).await.unwrap();
    assert_eq!(fewer.into_inner().kvs.len(), 1000);
}

#[tokio::test]
async fn a_transaction_may_keep_values_up_to_three_quarters_of_the_memory() {
    let options = ApiOptions { memory_limit: 20 << 20, ..ApiOptions::default() };
    let served = Served::start_with(options, NO_QUOTA).await;
    let (mut client, value) = (KvClient::new(served.channel().await), "v".repeat(1_000_000));
    let mut success = Vec::new();
    for key in ('a'..='p').map(String::from) {
        client.put(put(&key, &value)).await.unwrap();
        let keep = PutRequest { ignore_value: true, ..put(&key, "") };
        success.push(RequestOp { request: Some(Request::RequestPut(keep)) });
    }
    let sixteen = TxnRequest { success, ..TxnRequest::default() };
    let fifteen = TxnRequest { success: sixteen.success[..15].to_vec(), ..TxnRequest::default() };
    let nested = vec![RequestOp { request: Some(Request::RequestTxn(sixteen.clone())) }];
    for txn in [sixteen, TxnRequest { failure: nested, ..TxnRequest::default() }] {
        let refusal = client.txn(txn).await.unwrap_err();
        assert_eq!(refusal.code(), Code::ResourceExhausted);
        assert!(refusal.message().contains("ignore_value"), "{refusal}");
    }
    client.txn(fifteen).await.unwrap();
    let kept = client.range(get("a")).await.unwrap().into_inner().kvs.remove(0);
    assert_eq!((kept.version, kept.value.len()), (2, value.len()));
}
