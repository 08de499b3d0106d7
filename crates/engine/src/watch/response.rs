//! A `WatchResponse` whose events are encoded already.

use bytes::{BufMut, Bytes};
use quorate_io::proto::etcdserverpb::{ResponseHeader, WatchResponse};

use super::large_revision::UnreadEvents;
use crate::mvcc::{ReadError, StoreView};

/// The largest size of a response without its events.
const MAX_OVERHEAD_BYTES: usize = 64;

/// Events as fields of `WatchResponse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncodedEvents {
    /// One event, which all streams share.
    One(Bytes),
    /// A piece of a large revision.
    Unread(Box<UnreadEvents>),
}

impl EncodedEvents {
    /// The number of events.
    pub fn count(&self) -> usize {
        match self {
            EncodedEvents::One(_) => 1,
            EncodedEvents::Unread(it) => it.count,
        }
    }

    /// The length of the fields.
    pub fn field_len(&self) -> usize {
        match self {
            EncodedEvents::One(it) => it.len(),
            EncodedEvents::Unread(it) => it.encoded_bytes,
        }
    }

    /// The whole field; `None` if [`EncodedEvents::write_next`] has to read the store for it.
    pub fn complete(&self) -> Option<&Bytes> {
        match self {
            EncodedEvents::One(it) => Some(it),
            EncodedEvents::Unread(_) => None,
        }
    }

    /// Writes the fields, or their next part. Returns whether nothing is left.
    ///
    /// # Errors
    ///
    /// [`ReadError`] if the events were compacted meanwhile, or cannot be read.
    pub fn write_next(
        &mut self,
        store: &StoreView,
        to: &mut impl BufMut,
    ) -> Result<bool, ReadError> {
        match self {
            EncodedEvents::One(it) => {
                to.put_slice(it);
                Ok(true)
            }
            EncodedEvents::Unread(it) => it.write_next(store, to),
        }
    }
}

/// A response on a watch stream, without its header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedWatchResponse {
    /// The revision for the header. After a response with events, or its last fragment, the client
    /// has exactly the events up to it. As in etcd it is 0 if the watch ends because its history is
    /// compacted.
    pub revision: i64,
    /// The ID of the watch; -1 for the whole stream, or for a watch that could not be created.
    pub watch_id: i64,
    /// Whether this is the first response of a watch.
    pub created: bool,
    /// Whether this is the last response of a watch.
    pub canceled: bool,
    /// If not 0, the watch ends because the revisions that it has yet to read are compacted. The
    /// value is the oldest revision that can still be watched.
    pub compact_revision: i64,
    /// Why a watch could not be created, or was cancelled by the server.
    pub cancel_reason: String,
    /// Whether the response was split, and its next part follows.
    pub fragment: bool,
    /// The events.
    pub events: Vec<EncodedEvents>,
}

impl EncodedWatchResponse {
    /// A progress notification: the client has all events of the watch up to `revision`.
    pub(super) fn progress(revision: i64, watch_id: i64) -> EncodedWatchResponse {
        EncodedWatchResponse { revision, watch_id, ..EncodedWatchResponse::default() }
    }

    /// The message without its events. Their fields can be appended to its encoding.
    pub fn without_events(&self, header: ResponseHeader) -> WatchResponse {
        WatchResponse {
            header: Some(header),
            watch_id: self.watch_id,
            created: self.created,
            canceled: self.canceled,
            compact_revision: self.compact_revision,
            cancel_reason: self.cancel_reason.clone(),
            fragment: self.fragment,
            events: Vec::new(),
        }
    }

    /// Splits the response into fragments smaller than `max_bytes`. A fragment with a single event
    /// may be larger (etcd's `sendFragments`).
    pub(super) fn split(mut self, max_bytes: usize) -> impl Iterator<Item = EncodedWatchResponse> {
        let events = std::mem::take(&mut self.events);
        let mut fragments = vec![Vec::new()];
        let mut size = MAX_OVERHEAD_BYTES;
        for event in events {
            let has_events = fragments.last().is_some_and(|it| !it.is_empty());
            if has_events && size + event.field_len() >= max_bytes {
                fragments.push(Vec::new());
                size = MAX_OVERHEAD_BYTES;
            }
            size += event.field_len();
            if let Some(fragment_events) = fragments.last_mut() {
                fragment_events.push(event);
            }
        }
        let count = fragments.len();
        let fragment = move |(n, events)| EncodedWatchResponse {
            events,
            fragment: n + 1 < count,
            ..self.clone()
        };
        fragments.into_iter().enumerate().map(fragment)
    }
}
