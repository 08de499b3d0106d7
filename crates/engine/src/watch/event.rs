//! A change as an event of watch responses, shared by all streams that send it.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use prost::encoding::message;
use quorate_io::proto::mvccpb::event::EventType;
use quorate_io::proto::mvccpb::{Event as ProtoEvent, KeyValue};

use crate::mvcc::{Change, StoreError, StoreView};

/// The number of the field `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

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

    /// The event as a complete field of `WatchResponse`, with or without the previous value of its
    /// key. `None` if [`Event::read_prev_kv`] has to be called first.
    pub(super) fn encoded(&self, with_prev_kv: bool) -> Option<&Bytes> {
        // A key that was just created has no previous value.
        if with_prev_kv && (self.change.record.tombstone || !self.is_creation()) {
            return self.encoded_with_prev_kv.get();
        }
        Some(self.encoded_without_prev_kv.get_or_init(|| self.encode(None)))
    }

    /// Reads the previous value of the key from the store, and returns the encoded event. If that
    /// value is compacted, the event is sent without it, as in etcd.
    pub(super) fn read_prev_kv(&self, store: &StoreView) -> Result<&Bytes, StoreError> {
        if let Some(encoded) = self.encoded(true) {
            return Ok(encoded);
        }
        let previous = store.previous_kv(&self.change)?;
        Ok(self.encoded_with_prev_kv.get_or_init(|| self.encode(previous)))
    }

    /// The length of the previous value, which is not read for this.
    pub(super) fn prev_kv_size(&self, store: &StoreView) -> usize {
        store.previous_head(&self.change).map_or(0, |it| it.value_bytes)
    }

    fn is_creation(&self) -> bool {
        self.change.record.kv.create_revision == self.change.record.kv.mod_revision
    }

    fn encode(&self, prev_kv: Option<KeyValue>) -> Bytes {
        let record = &self.change.record;
        let kind = if record.tombstone { EventType::Delete } else { EventType::Put };
        let event = ProtoEvent { r#type: kind.into(), kv: Some(record.kv.clone()), prev_kv };
        let mut bytes = BytesMut::with_capacity(message::encoded_len(EVENTS_FIELD, &event));
        message::encode(EVENTS_FIELD, &event, &mut bytes);
        bytes.freeze()
    }
}
