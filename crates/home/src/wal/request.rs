//! The requests in the entries of etcd's log, and what each of them changes.
//!
//! Source: `raft_internal.proto`, and `applyEntryNormal` in etcd's server, 3.4 to 3.7.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_engine::apply::Operation;
use quorate_io::proto::etcdserverpb::AlarmRequest;
use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;

// The fields of `InternalRaftRequest`.
const ID: u32 = 1;
const V2: u32 = 2;
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
const TXN: u32 = 6;
const COMPACTION: u32 = 7;
const LEASE_GRANT: u32 = 8;
const LEASE_REVOKE: u32 = 9;
const ALARM: u32 = 10;
const HEADER: u32 = 100;
const USER_ADD: u32 = 1100;
const ROLE_ADD: u32 = 1200;
/// Enabling and disabling authentication, and the changes of users and roles.
const AUTH_CHANGES: [u32; 11] =
    [1000, 1011, USER_ADD, 1101, 1103, 1104, 1105, ROLE_ADD, 1201, 1203, 1204];
/// A range, a checkpoint of leases, a login, the reads of users and roles, and what concerns only etcd's
/// versions and a member's name.
const WITHOUT_EFFECT: [u32; 12] =
    [3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900];

/// The content of a normal log entry. The body of a request of the v3 API is not decoded yet.
pub(super) enum Request {
    /// The entry with which a leader begins its term.
    Blank,
    V2(V2Request),
    V3 {
        sender: Sender,
        field: u32,
        body: Bytes,
    },
}

/// A request of the v2 API (`etcdserverpb.Request`).
#[derive(Clone, PartialEq, Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    pub(super) method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
}

/// Who has sent a request (`etcdserverpb.RequestHeader`).
#[derive(Clone, PartialEq, Message)]
pub struct Sender {
    /// The name of the user; empty without authentication.
    #[prost(string, tag = "2")]
    pub user: String,
    /// The revision of the users and roles at which the user was authenticated.
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// What a log entry may change, apart from the member list and the keys of the v2 API.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Keys, their history or leases.
    Store(Sender, Operation),
    /// Something else, which the text names.
    Other(&'static str),
}

impl Request {
    /// `None` if the entry is invalid.
    pub(super) fn decode(data: &Bytes) -> Option<Request> {
        if data.is_empty() {
            return Some(Request::Blank);
        }
        // As in etcd, what is no internal request is a bare request of the v2 API.
        Request::decode_internal(data.clone())
            .or_else(|| V2Request::decode(data.clone()).ok().map(Request::V2))
    }

    /// The fields are read one by one, because a decoder would skip a request that it does not know.
    fn decode_internal(mut data: Bytes) -> Option<Request> {
        let mut sender = Sender::default();
        let mut requests = Vec::new();
        while !data.is_empty() && requests.len() < 2 {
            let key = decode_key(&mut data).ok()?;
            let number = decode_varint(&mut data).ok()?;
            let mut body = || {
                let length = usize::try_from(number).ok().filter(|length| *length <= data.len())?;
                Some(data.split_to(length))
            };
            match key {
                (ID, WireType::Varint) => {}
                (HEADER, WireType::LengthDelimited) => sender = Sender::decode(body()?).ok()?,
                (field, WireType::LengthDelimited) => requests.push((field, body()?)),
                _ => return None,
            }
        }

        match <[_; 1]>::try_from(requests).ok()? {
            [(V2, body)] => V2Request::decode(body).ok().map(Request::V2),
            [(field, body)] => Some(Request::V3 { sender, field, body }),
        }
    }

    /// Whether it is a request of the v3 API that can give an empty store content.
    pub(super) fn may_store_something(&self) -> bool {
        matches!(self, Request::V3 { field: PUT | TXN | USER_ADD | ROLE_ADD, .. })
    }

    /// `None` if it changes nothing.
    pub(super) fn into_change(self) -> Option<Change> {
        let Request::V3 { sender, field, body } = self else { return None };
        let operation = match field {
            PUT => Message::decode(body).map(Operation::Put),
            DELETE_RANGE => Message::decode(body).map(Operation::DeleteRange),
            TXN => Message::decode(body).map(Operation::Txn),
            COMPACTION => Message::decode(body).map(Operation::Compact),
            LEASE_GRANT => Message::decode(body).map(Operation::LeaseGrant),
            LEASE_REVOKE => Message::decode(body).map(Operation::LeaseRevoke),
            ALARM => {
                let get = i32::from(AlarmAction::Get);
                let only_lists =
                    AlarmRequest::decode(body).is_ok_and(|request| request.action == get);
                return (!only_lists).then_some(Change::Other("a change of the alarms"));
            }
            _ if WITHOUT_EFFECT.contains(&field) => return None,
            _ if AUTH_CHANGES.contains(&field) => {
                return Some(Change::Other("a change of the users or roles"));
            }
            _ => return Some(Change::Other("a request that etcd 3.4 to 3.7 do not have")),
        };

        let invalid = Change::Other("a request that cannot be decoded");
        Some(operation.map_or(invalid, |operation| Change::Store(sender, operation)))
    }
}
