//! A change as an event of watch responses, shared by all streams that send it.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use prost::encoding::message;
use quorate_io::proto::mvccpb::event::EventType;
use quorate_io::proto::mvccpb::{Event as ProtoEvent, KeyValue};

use crate::mvcc::{Change, KeyReader, Record, RecordHead, RecordRef, StoreError, StoreView};

/// The number of the field `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;
/// The length of the field `Event.type` in a deletion. A put has the default type, which is left out.
const DELETE_TYPE_BYTES: usize = 2;

/// A change as a watch event. It is encoded when a watch first sends it: once for the watches that
/// want the previous value of the key, and once for the others.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) change: Change,
    encoded_without_prev_kv: OnceLock<Bytes>,
    encoded_with_prev_kv: OnceLock<Bytes>,
}

impl Event {
    pub(super) fn new(change: Change) -> Event {
        Event {
            change,
            encoded_without_prev_kv: OnceLock::new(),
            encoded_with_prev_kv: OnceLock::new(),
        }
    }

    /// The revision of the transaction that it belongs to.
    pub(super) fn revision(&self) -> i64 {
        self.change.record.revision.main
    }

    /// Its approximate size without the previous value, in bytes.
    pub(super) fn size(&self) -> usize {
        usize::try_from(self.change.record.size()).unwrap_or(usize::MAX)
    }

    /// The length of the event with its previous value, if that was read; otherwise 0.
    pub(super) fn len_with_prev_kv(&self) -> usize {
        self.encoded_with_prev_kv.get().map_or(0, Bytes::len)
    }

    /// The event as a complete field of `WatchResponse`, with or without the previous value of its
    /// key. `None` if [`Event::read_prev_kv`] has to be called first.
    pub(super) fn encoded(&self, with_prev_kv: bool) -> Option<&Bytes> {
        if with_prev_kv && may_have_prev_kv(&self.change.record.borrowed()) {
            return self.encoded_with_prev_kv.get();
        }
        Some(self.encoded_without_prev_kv.get_or_init(|| encode(self.change.record.clone(), None)))
    }

    /// What the index knows of the previous value of its key.
    pub(super) fn previous<'a>(&self, store: &'a StoreView) -> Option<RecordHead<'a>> {
        previous(&self.change.record.borrowed(), store)
    }

    /// Reads the value that [`Event::previous`] has found, and encodes the event with it.
    pub(super) fn read_prev_kv(
        &self,
        store: &StoreView,
        previous: Option<RecordHead<'_>>,
    ) -> Result<(), StoreError> {
        let prev_kv = previous.map(|it| store.read_kv(it.revision)).transpose()?;
        self.encoded_with_prev_kv.get_or_init(|| encode(self.change.record.clone(), prev_kv));
        Ok(())
    }
}

/// A key that was just created has no previous value.
fn may_have_prev_kv(record: &RecordRef<'_>) -> bool {
    record.tombstone || record.create_revision != record.revision.main
}

/// The previous value of a change. If that is compacted, the event is sent without it, as in etcd.
pub(super) fn previous<'a>(record: &RecordRef<'_>, store: &'a StoreView) -> Option<RecordHead<'a>> {
    may_have_prev_kv(record).then(|| store.previous_head(record)).flatten()
}

/// Encodes a change as a field of `WatchResponse`.
pub(super) fn encode(record: Record, prev_kv: Option<KeyValue>) -> Bytes {
    let kind = if record.tombstone { EventType::Delete } else { EventType::Put };
    let event = ProtoEvent { r#type: kind.into(), kv: Some(record.kv), prev_kv };
    let mut bytes = BytesMut::with_capacity(message::encoded_len(EVENTS_FIELD, &event));
    message::encode(EVENTS_FIELD, &event, &mut bytes);
    bytes.freeze()
}

/// The length of what [`encode`] returns, for which no value is needed.
pub(super) fn encoded_len(record: &RecordHead<'_>, previous: Option<RecordHead<'_>>) -> usize {
    let kind = if record.tombstone { DELETE_TYPE_BYTES } else { 0 };
    let length = kind + record.field_len() + previous.map_or(0, |it| it.field_len());
    1 + prost::length_delimiter_len(length) + length
}
