//! The data of the part `recovery`: objects of 4 KiB, a quarter of each of which is random.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_testkit::chance::{Chance, mix};
use quorate_testkit::wait::eventually;
use quorate_testkit::wire::{self, block_on, channel};

use super::TIMEOUT;

const TEXT_BYTES: usize = 3072;
const RANDOM_BYTES: u64 = 1024;
/// The last objects are put one by one, so that the logs end as those of a cluster in use.
const SINGLE_PUTS: u64 = 15_000;
const PUTS_PER_TXN: u64 = 64;
const KEYS_PER_PAGE: u64 = 512;

pub(super) struct Objects {
    count: u64,
    text: Vec<u8>,
}

impl Objects {
    pub(super) fn new(mebibytes: u64) -> Objects {
        let mut chance = Chance(1);
        let word = |_| format!("{:08x}\",\"", mix(chance.below(4000)) >> 32).into_bytes();
        Objects { count: mebibytes * 256, text: (0..1 << 20).flat_map(word).collect() }
    }

    fn key(number: u64) -> Bytes {
        format!("/registry/objects/{number:08}").into()
    }

    fn put(&self, number: u64) -> PutRequest {
        let mut chance = Chance(mix(number));
        let start = usize::try_from(chance.below((self.text.len() - TEXT_BYTES) as u64)).unwrap();
        let mut value = self.text[start..][..TEXT_BYTES].to_vec();
        value.extend((0..RANDOM_BYTES / 8).flat_map(|_| chance.below(u64::MAX).to_le_bytes()));
        PutRequest { key: Objects::key(number), value: value.into(), ..PutRequest::default() }
    }

    pub(super) fn write(&self, endpoint: &str) {
        let (client, batched) =
            (KvClient::new(channel(endpoint)), self.count.saturating_sub(SINGLE_PUTS));
        for first in (0..batched).filter(|it| it % PUTS_PER_TXN == 0) {
            let put = |it| RequestOp { request: Some(Request::RequestPut(self.put(it))) };
            let success = (first..batched.min(first + PUTS_PER_TXN)).map(put).collect();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            eventually("a transaction", TIMEOUT, || block_on(client.clone().txn(txn.clone())));
        }
        let put = async |it| client.clone().put(self.put(it)).await.expect("a put").into_inner();
        block_on(stream::iter(batched..self.count).map(put).buffer_unordered(128).count());
    }

    /// Compares each object on the first member, and the others' hashes with its hash.
    pub(super) fn check(&self, endpoints: &[String]) {
        let client = KvClient::new(channel(&endpoints[0]));
        for first in (0..self.count).filter(|it| it % KEYS_PER_PAGE == 0) {
            let end = self.count.min(first + KEYS_PER_PAGE);
            let (key, range_end) = (Objects::key(first), Objects::key(end));
            let range = RangeRequest { key, range_end, ..RangeRequest::default() };
            let page =
                eventually("a page", TIMEOUT, || block_on(client.clone().range(range.clone())));
            let found = page.into_inner().kvs.into_iter().map(|it| (it.key, it.value));
            let expected = (first..end).map(|it| self.put(it)).map(|it| (it.key, it.value));
            assert!(found.eq(expected), "{} has other objects from {first} on", endpoints[0]);
        }
        if endpoints.len() > 1 {
            assert_same_hash(endpoints);
        }
    }
}

/// Compares the members' hashes at the revision of the first one.
pub(super) fn assert_same_hash(endpoints: &[String]) {
    let revision = wire::status(&endpoints[0]).expect("the member answers").revision;
    let hash = |it: &String| eventually("a hash", TIMEOUT, || wire::hash_kv(it, revision)).0;
    let hashes: Vec<_> = endpoints.iter().map(hash).collect();
    assert!(hashes.iter().all(|it| *it == hashes[0]), "{hashes:?}");
}
