//! Encodes everything in the state except the records of its keys, as items of metadata with names.
//! They are part of the checkpoint, and the head of a snapshot.
//!
//! ```text
//! apply/state       format, revision, compacted revision, last applied entry, downgrade, moves
//! apply/members     all members, and the IDs of removed ones
//! apply/alarms      the active alarms
//! apply/auth        the users and roles; present exactly from format 2 on
//! apply/lease/ID    one for each lease, ID as 8 bytes
//! ```
//!
//! A checkpoint gets the items that changed since the last one ([`State::take_checkpoint_delta`]),
//! and a snapshot gets all of them ([`State::metadata`]). The keys that are attached to a lease are
//! not stored here, because the records of the keys contain their lease.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_io::proto::etcdserverpb::DowngradeInfo;
use quorate_types::{Incarnation, MemberId};

use super::alarms::Alarms;
use super::auth::{AuthData, AuthStore};
use super::format::{AUTH_FORMAT, FIRST_FORMAT, LATEST_FORMAT};
use super::leases::{Leases, MAX_TTL_SECONDS};
use super::members::{ConfiguredMember, MemberEntry, Members};
use super::moves::MoveState;
use super::operation_counts::OperationCounts;
use super::state::{EntryId, State};
use crate::mvcc::{RecordList, RecordSource, Revision, Store, StoreError};

// The names of the items. The last one is a prefix, to which the ID of the lease is added.
const STATE_NAME: &[u8] = b"apply/state";
const MEMBERS_NAME: &[u8] = b"apply/members";
const ALARMS_NAME: &[u8] = b"apply/alarms";
const AUTH_NAME: &[u8] = b"apply/auth";
const LEASE_NAME_PREFIX: &[u8] = b"apply/lease/";

/// Why a state could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStateError {
    /// An item of metadata cannot be decoded: the checkpoint or snapshot is damaged.
    #[error("{name} is damaged: {what}")]
    Damaged {
        /// The name of the item.
        name: String,
        /// What is wrong with it.
        what: String,
    },
    /// A later version of Quorate wrote the state, and only that version can open it.
    #[error("the state has format {found}; this version reads formats up to {LATEST_FORMAT}")]
    Newer {
        /// Its format version.
        found: u32,
    },
    /// The records of the keys cannot be read.
    #[error("the keys cannot be read")]
    Store(#[from] StoreError),
}

/// The changes since the last checkpoint. They have to be written as one atomic batch.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckpointDelta {
    /// New records, in ascending order.
    pub records: RecordList,
    /// The revisions of compacted records, which have to be deleted. Some may be in `records`.
    pub removed: Vec<Revision>,
    /// Changed items of metadata by name; `None` for a deleted one.
    pub metadata: Vec<(Bytes, Option<Bytes>)>,
    /// The last applied entry; `None` before the first.
    pub applied: Option<EntryId>,
}

/// The metadata that changed since the last [`CheckpointDelta`].
#[derive(Clone, Debug, Default)]
pub(super) struct DirtyMetadata {
    /// The IDs of the leases that were granted or revoked.
    pub(super) leases: BTreeSet<i64>,
    pub(super) members: bool,
    pub(super) alarms: bool,
    pub(super) auth: bool,
}

impl DirtyMetadata {
    pub(super) fn all() -> DirtyMetadata {
        DirtyMetadata { leases: BTreeSet::new(), members: true, alarms: true, auth: false }
    }
}

impl State {
    /// Opens a state from its records and its metadata. `metadata` has to contain all of
    /// [`State::metadata`], in any order. Items with other names are ignored. Without any of them,
    /// the result is a new state.
    ///
    /// # Errors
    ///
    /// [`OpenStateError`].
    pub fn open(
        records: Arc<dyn RecordSource>,
        metadata: impl IntoIterator<Item = (Bytes, Bytes)>,
        quota: u64,
    ) -> Result<State, OpenStateError> {
        State::open_with(records, metadata, quota, Store::open)
    }

    /// Like [`State::open`], with a store that `open_store` makes of the records, the revision and the
    /// compacted revision.
    pub(crate) fn open_with(
        records: Arc<dyn RecordSource>,
        metadata: impl IntoIterator<Item = (Bytes, Bytes)>,
        quota: u64,
        open_store: impl FnOnce(Arc<dyn RecordSource>, i64, i64) -> Result<Store, StoreError>,
    ) -> Result<State, OpenStateError> {
        let mut stored: Option<StoredState> = None;
        let mut auth: Option<AuthData> = None;
        let mut ttls = Vec::new();
        let (mut members, mut alarms) = (Members::default(), Alarms::default());
        for (name, value) in metadata {
            if name == STATE_NAME {
                stored = Some(decode_item(&name, &value)?);
            } else if name == MEMBERS_NAME {
                members = decode_item::<StoredMembers>(&name, &value)?.into_members();
            } else if name == ALARMS_NAME {
                alarms = decode_item::<StoredAlarms>(&name, &value)?.into_alarms();
            } else if name == AUTH_NAME {
                auth = Some(decode_item(&name, &value)?);
            } else if let Some(id) = name.strip_prefix(LEASE_NAME_PREFIX) {
                let id = id.try_into().map(i64::from_be_bytes);
                let id = id.map_err(|_| damage_error(&name, "its name has no lease ID"))?;
                let StoredLease { ttl } = decode_item(&name, &value)?;
                ttls.push((id, ttl));
            }
        }

        ttls.sort_unstable();
        if let Some([(id, _), _]) = ttls.array_windows().find(|[left, right]| left.0 == right.0) {
            return Err(damage_error(&lease_item_name(*id), "the lease is there twice"));
        }

        let Some(stored) = stored else {
            let is_empty = members == Members::default()
                && alarms == Alarms::default()
                && ttls.is_empty()
                && auth.is_none();
            let missing = || damage_error(STATE_NAME, "it is missing");
            return if is_empty { Ok(State::new(records, quota)) } else { Err(missing()) };
        };
        if stored.format > LATEST_FORMAT {
            return Err(OpenStateError::Newer { found: stored.format });
        }
        // Without this item, a protected cluster would be open to every client.
        if stored.format >= AUTH_FORMAT && auth.is_none() {
            return Err(damage_error(AUTH_NAME, "it is missing"));
        }
        let kv = open_store(records, stored.revision, stored.compacted)?;
        let leases = Leases::open(ttls, &kv);
        let applied = stored.applied.map(|StoredEntryId { term, index }| EntryId { term, index });
        let dirty = DirtyMetadata::default();
        let operation_counts = OperationCounts::default();
        Ok(State {
            kv,
            leases,
            members,
            alarms,
            auth: Arc::new(AuthStore::new(auth.unwrap_or_default())),
            format: stored.format,
            downgrade: stored.downgrade,
            moves: stored.moves.unwrap_or_default(),
            applied,
            quota,
            dirty,
            operation_counts,
        })
    }

    /// Returns the changes since the last call, with at most `max_removed` records to be deleted.
    /// They are not returned again, so the member has to stop if they cannot be written.
    pub fn take_checkpoint_delta(&mut self, max_removed: usize) -> CheckpointDelta {
        let dirty = std::mem::take(&mut self.dirty);
        let mut metadata = vec![(Bytes::from_static(STATE_NAME), Some(self.encode_state()))];
        if dirty.members {
            metadata.push((Bytes::from_static(MEMBERS_NAME), Some(self.encode_members())));
        }
        if dirty.alarms {
            metadata.push((Bytes::from_static(ALARMS_NAME), Some(self.encode_alarms())));
        }
        if dirty.auth {
            metadata.push((Bytes::from_static(AUTH_NAME), Some(self.encode_auth())));
        }
        for id in dirty.leases {
            let stored = self.leases.get(id).map(|lease| StoredLease { ttl: lease.ttl() });
            let value = stored.map(|lease| lease.encode_to_vec().into());
            metadata.push((lease_item_name(id), value));
        }
        let records = self.kv.take_new_records();
        let removed = self.kv.take_deletable(max_removed);
        CheckpointDelta { records, removed, metadata, applied: self.applied }
    }

    /// All items of metadata with their names, in a fixed order. They are the same on all members
    /// that have applied the same entries.
    pub fn metadata(&self) -> Vec<(Bytes, Bytes)> {
        let mut metadata = vec![
            (Bytes::from_static(STATE_NAME), self.encode_state()),
            (Bytes::from_static(MEMBERS_NAME), self.encode_members()),
            (Bytes::from_static(ALARMS_NAME), self.encode_alarms()),
        ];
        if self.format >= AUTH_FORMAT {
            metadata.push((Bytes::from_static(AUTH_NAME), self.encode_auth()));
        }
        metadata.extend(lease_items(self.leases.iter().map(|lease| (lease.id(), lease.ttl()))));
        metadata
    }

    /// Encodes [`State::metadata`] as the head of a snapshot.
    /// [`decode_snapshot_metadata`] decodes it.
    pub fn encode_snapshot_metadata(&self) -> Bytes {
        let named = |(name, value)| MetadataItem { name, value };
        let items = self.metadata().into_iter().map(named).collect();
        SnapshotHead { items }.encode_to_vec().into()
    }

    fn encode_state(&self) -> Bytes {
        let applied = self.applied.map(|EntryId { term, index }| StoredEntryId { term, index });
        let (revision, compacted) = (self.kv.revision(), self.kv.compacted());
        let (format, downgrade) = (self.format, self.downgrade.clone());
        let moves = Some(self.moves.clone()).filter(|it| *it != MoveState::default());
        StoredState { format, revision, compacted, applied, downgrade, moves }
            .encode_to_vec()
            .into()
    }

    fn encode_auth(&self) -> Bytes {
        self.auth.data().encode_to_vec().into()
    }

    fn encode_members(&self) -> Bytes {
        let members = self.members.iter().map(StoredMember::from_entry).collect();
        let removed = self.members.removed_ids().map(|it| it.0).collect();
        StoredMembers { members, removed }.encode_to_vec().into()
    }

    fn encode_alarms(&self) -> Bytes {
        let all = self.alarms.of_kind(0).into_iter();
        let alarms = all.map(|it| StoredAlarm { alarm: it.alarm, member: it.member_id }).collect();
        StoredAlarms { alarms }.encode_to_vec().into()
    }
}

/// What a new cluster takes over from a snapshot file, besides the records of the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredState {
    /// The revision of the store.
    pub revision: i64,
    /// The compacted revision; 0 for none.
    pub compacted: i64,
    /// The TTL of each lease in seconds, by ID.
    pub leases: BTreeMap<i64, i64>,
    /// The users and roles.
    pub auth: AuthData,
}

impl RestoredState {
    /// The metadata for [`State::open`], as of a membership entry with these members.
    pub fn metadata(&self, entry: EntryId, members: Vec<ConfiguredMember>) -> Vec<(Bytes, Bytes)> {
        let RestoredState { revision, compacted, .. } = *self;
        let applied = Some(StoredEntryId { term: entry.term, index: entry.index });
        let format = if self.auth == AuthData::default() { FIRST_FORMAT } else { AUTH_FORMAT };
        let state =
            StoredState { format, revision, compacted, applied, downgrade: None, moves: None };
        let mut list = Members::default();
        list.replace_list(members);
        let members = list.iter().map(StoredMember::from_entry).collect();
        let members = StoredMembers { members, removed: Vec::new() };
        let mut metadata = vec![
            (Bytes::from_static(STATE_NAME), state.encode_to_vec().into()),
            (Bytes::from_static(MEMBERS_NAME), members.encode_to_vec().into()),
        ];
        if format >= AUTH_FORMAT {
            metadata.push((Bytes::from_static(AUTH_NAME), self.auth.encode_to_vec().into()));
        }
        let ttls = self.leases.iter().map(|(&id, ttl)| (id, (*ttl).clamp(1, MAX_TTL_SECONDS)));
        metadata.extend(lease_items(ttls));
        metadata
    }
}

/// Decodes the metadata at the head of a snapshot.
///
/// # Errors
///
/// [`OpenStateError::Damaged`].
pub fn decode_snapshot_metadata(head: Bytes) -> Result<Vec<(Bytes, Bytes)>, OpenStateError> {
    let head = SnapshotHead::decode(head);
    let head = head.map_err(|error| damage_error(b"snapshot", &error.to_string()))?;
    Ok(head.items.into_iter().map(|MetadataItem { name, value }| (name, value)).collect())
}

fn lease_item_name(id: i64) -> Bytes {
    let mut name = BytesMut::with_capacity(LEASE_NAME_PREFIX.len() + 8);
    put_lease_item_name(id, &mut name);
    name.freeze()
}

fn put_lease_item_name(id: i64, buffer: &mut BytesMut) {
    buffer.extend_from_slice(LEASE_NAME_PREFIX);
    buffer.extend_from_slice(&id.to_be_bytes());
}

/// The items of the leases with these IDs and TTLs. They share one allocation.
fn lease_items(
    ttls: impl ExactSizeIterator<Item = (i64, i64)>,
) -> impl Iterator<Item = (Bytes, Bytes)> {
    let longest_value = StoredLease { ttl: MAX_TTL_SECONDS }.encoded_len();
    let mut buffer =
        BytesMut::with_capacity(ttls.len() * (LEASE_NAME_PREFIX.len() + 8 + longest_value));

    ttls.map(move |(id, ttl)| {
        put_lease_item_name(id, &mut buffer);
        let name = buffer.split().freeze();
        buffer.extend_from_slice(&StoredLease { ttl }.encode_to_vec());
        (name, buffer.split().freeze())
    })
}

/// The revisions from the compacted to the current one. Both are 0 if the metadata lacks them, which
/// [`State::open`] reports.
pub(crate) fn stored_history(metadata: &[(Bytes, Bytes)]) -> RangeInclusive<i64> {
    let item = metadata.iter().find(|it| it.0 == STATE_NAME);
    let stored = item.and_then(|it| StoredState::decode(it.1.clone()).ok()).unwrap_or_default();
    stored.compacted..=stored.revision
}

/// The result shares no memory with `value`, which may be a small part of a snapshot's buffer.
fn decode_item<T: Message + Default>(name: &[u8], value: &[u8]) -> Result<T, OpenStateError> {
    T::decode(value).map_err(|error| damage_error(name, &error.to_string()))
}

fn damage_error(name: &[u8], what: &str) -> OpenStateError {
    OpenStateError::Damaged { name: name.escape_ascii().to_string(), what: what.to_owned() }
}

#[derive(Clone, PartialEq, Message)]
struct StoredState {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(int64, tag = "2")]
    revision: i64,
    #[prost(int64, tag = "3")]
    compacted: i64,
    #[prost(message, optional, tag = "4")]
    applied: Option<StoredEntryId>,
    #[prost(message, optional, tag = "5")]
    downgrade: Option<DowngradeInfo>,
    #[prost(message, optional, tag = "6")]
    moves: Option<MoveState>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredEntryId {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredLease {
    #[prost(int64, tag = "1")]
    ttl: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredAlarms {
    #[prost(message, repeated, tag = "1")]
    alarms: Vec<StoredAlarm>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredAlarm {
    #[prost(int32, tag = "1")]
    alarm: i32,
    #[prost(uint64, tag = "2")]
    member: u64,
}

impl StoredAlarms {
    fn into_alarms(self) -> Alarms {
        let mut alarms = Alarms::default();
        for StoredAlarm { alarm, member } in self.alarms {
            alarms.activate(member, alarm);
        }
        alarms
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredMembers {
    #[prost(message, repeated, tag = "1")]
    members: Vec<StoredMember>,
    #[prost(uint64, repeated, tag = "2")]
    removed: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredMember {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, repeated, tag = "2")]
    peer_urls: Vec<String>,
    #[prost(bool, tag = "3")]
    voter: bool,
    #[prost(bool, tag = "4")]
    wants_vote: bool,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(string, repeated, tag = "6")]
    client_urls: Vec<String>,
    #[prost(uint64, optional, tag = "7")]
    incarnation: Option<u64>,
}

impl StoredMember {
    fn from_entry(it: &MemberEntry) -> StoredMember {
        StoredMember {
            id: it.id.0,
            peer_urls: it.peer_urls.clone(),
            voter: it.voter,
            wants_vote: it.wants_vote,
            name: it.name.clone(),
            client_urls: it.client_urls.clone(),
            incarnation: it.incarnation.map(|it| it.0),
        }
    }
}

impl StoredMembers {
    fn into_members(self) -> Members {
        let entry = |it: StoredMember| MemberEntry {
            id: MemberId(it.id),
            peer_urls: it.peer_urls,
            voter: it.voter,
            wants_vote: it.wants_vote,
            name: it.name,
            client_urls: it.client_urls,
            incarnation: it.incarnation.map(Incarnation),
        };
        let removed = self.removed.into_iter().map(MemberId);
        Members::from_parts(self.members.into_iter().map(entry), removed)
    }
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotHead {
    #[prost(message, repeated, tag = "1")]
    items: Vec<MetadataItem>,
}

#[derive(Clone, PartialEq, Message)]
struct MetadataItem {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}
