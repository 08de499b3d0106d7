//! The events that wait for one watch, and how they are divided into responses.

use std::collections::VecDeque;
use std::sync::Arc;

use super::event::{EncodedEvent, Event};
use super::response::EncodedWatchResponse;
use crate::limits::Limit;
use crate::mvcc::{StoreError, StoreView};

/// If a revision has more previous values than this, they are read only while they are sent.
const MAX_HELD_BYTES: usize = 4 << 20;
/// What those are expected to take.
const QUICK_READ_BYTES: usize = 64 << 10;
/// What a chunk of history is expected to take, with its encoding and the previous values.
pub(super) const HISTORY_READ_BYTES: usize = 3 << 20;

/// Events for one watch. All events of a revision are in the same batch.
pub(super) struct EventBatch {
    pub(super) watcher_id: u64,
    /// Whether the watch wants the previous values.
    pub(super) prev_kv: bool,
    /// The revision up to which history was read for this batch; 0 for events from the hub.
    pub(super) read_revision: i64,
    pub(super) events: VecDeque<Arc<Event>>,
    /// The events of the first revision, if their previous values are too large to be held.
    deferred: Vec<EncodedEvent>,
}

impl EventBatch {
    pub(super) fn new(watcher_id: u64, prev_kv: bool) -> EventBatch {
        EventBatch {
            watcher_id,
            prev_kv,
            read_revision: 0,
            events: VecDeque::new(),
            deferred: Vec::new(),
        }
    }

    /// The revision of the last event in the batch.
    pub(super) fn last_revision(&self) -> i64 {
        self.events.back().map_or(0, |it| it.revision())
    }

    /// Whether [`EventBatch::encode_next_events`] reads so little that the store may stay locked.
    pub(super) fn is_quick_to_encode(&self) -> bool {
        !Limit::QuickEvents.is_exceeded_by(self.events.len())
    }

    /// The memory that [`EventBatch::encode_next_events`] is expected to take.
    pub(super) fn estimate_read_bytes(&self) -> usize {
        if self.is_quick_to_encode() { QUICK_READ_BYTES } else { Limit::WatchResponseBytes.get() }
    }

    /// The memory of what was read from the store. The inbox accounts for events from the hub.
    pub(super) fn read_bytes(&self) -> usize {
        let copies = if self.read_revision > 0 { 2 } else { 0 };
        let prev_kv_bytes = |it: &Event| if self.prev_kv { it.len_with_prev_kv() } else { 0 };
        self.events.iter().map(|it| copies * it.size() + prev_kv_bytes(it)).sum()
    }

    /// Encodes the events of the next response only. The previous values of the whole batch may be
    /// far larger than its events.
    pub(super) fn encode_next_events(&mut self, store: &StoreView) -> Result<(), StoreError> {
        let first = self.events.iter().take_while(|it| it.revision() == self.events[0].revision());
        if self.prev_kv
            && first.clone().skip(1).map(|it| it.prev_kv_size(store)).sum::<usize>()
                > MAX_HELD_BYTES
        {
            self.deferred = first.map(|it| it.defer_prev_kv(store)).collect();
            return Ok(());
        }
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
        let mut events = std::mem::take(&mut self.deferred);
        if events.is_empty() {
            let count = self.count_next_events(size).ok()?;
            events.reserve_exact(count);
            events.extend(
                self.events
                    .range(..count)
                    .filter_map(|it| it.encoded(prev_kv).map(EncodedEvent::new)),
            );
        }
        let revision = self.events.drain(..events.len()).next_back().map_or(0, |it| it.revision());
        let mut response =
            EncodedWatchResponse { revision, watch_id, events, ..EncodedWatchResponse::default() };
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
            if Limit::WatchResponseBytes.is_exceeded_by(bytes) && revision_start > 0 {
                return Ok(revision_start);
            }
        }
        Ok(self.events.len())
    }
}
