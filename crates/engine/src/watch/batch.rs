//! The events that wait for one watch, and how they are divided into responses.

use std::collections::VecDeque;
use std::sync::Arc;

use super::event::Event;
use super::response::EncodedWatchResponse;
use crate::mvcc::{StoreError, StoreView};

/// The size up to which several revisions share a response, previous values included. It is well
/// below the 4 MiB that gRPC clients accept by default. A larger revision is sent alone.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The most previous values that are read while the store is locked.
const MAX_QUICK_EVENTS: usize = if cfg!(feature = "simulation") { 2 } else { 64 };

/// Events for one watch. All events of a revision are in the same batch.
pub(super) struct EventBatch {
    pub(super) watcher_id: u64,
    /// Whether the watch wants the previous values.
    pub(super) prev_kv: bool,
    /// The revision up to which history was read for this batch; 0 for events from the hub.
    pub(super) read_revision: i64,
    pub(super) events: VecDeque<Arc<Event>>,
}

impl EventBatch {
    /// The revision of the last event in the batch.
    pub(super) fn last_revision(&self) -> i64 {
        self.events.back().map_or(0, |it| it.revision())
    }

    /// Whether [`EventBatch::encode_next_events`] reads so little that the store may stay locked.
    pub(super) fn is_quick_to_encode(&self, store: &StoreView) -> bool {
        // A response ends at its size limit, except within a revision.
        let later = self.events.iter().zip(self.events.iter().skip(1));
        let unlimited =
            later.filter(|(before, it)| self.prev_kv && before.revision() == it.revision());
        self.events.len() <= MAX_QUICK_EVENTS
            && unlimited.map(|(_, it)| it.prev_kv_size(store)).sum::<usize>() <= MAX_RESPONSE_BYTES
    }

    /// Encodes the events of the next response only. The previous values of the whole batch may be
    /// far larger than its events.
    pub(super) fn encode_next_events(&self, store: &StoreView) -> Result<(), StoreError> {
        let size = |it: &Event| match it.encoded(self.prev_kv) {
            Some(encoded) => Ok(encoded.len()),
            None => Ok(it.read_prev_kv(store)?.len()),
        };
        self.count_next_events(size).map(drop)
    }

    /// Takes the events of the next response. `None` if [`EventBatch::encode_next_events`] has to be
    /// called first.
    pub(super) fn take_response(&mut self, watch_id: i64) -> Option<EncodedWatchResponse> {
        let prev_kv = self.prev_kv;
        let size = |it: &Event| it.encoded(prev_kv).map(bytes::Bytes::len).ok_or(());
        let count = self.count_next_events(size).ok()?;
        let mut response = EncodedWatchResponse { watch_id, ..EncodedWatchResponse::default() };
        response.events.reserve_exact(count);
        for event in self.events.drain(..count) {
            response.revision = event.revision();
            response.events.extend(event.encoded(prev_kv).cloned());
        }
        // Clients resume after the header's revision, so it must not pass an event that still waits.
        if self.events.is_empty() {
            response.revision = response.revision.max(self.read_revision);
        }
        Some(response)
    }

    /// The number of events in the next response: whole revisions, and at least one.
    fn count_next_events<E>(&self, size: impl Fn(&Event) -> Result<usize, E>) -> Result<usize, E> {
        let (mut bytes, mut revision, mut revision_start) = (0, 0, 0);
        for (position, event) in self.events.iter().enumerate() {
            if event.revision() != revision {
                (revision, revision_start) = (event.revision(), position);
            }
            bytes += size(event)?;
            if bytes > MAX_RESPONSE_BYTES && revision_start > 0 {
                return Ok(revision_start);
            }
        }
        Ok(self.events.len())
    }
}
