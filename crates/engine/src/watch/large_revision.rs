//! Sends a revision that is too large to be held in memory for each stream.
//!
//! All events of a revision belong in one message, and gRPC needs its length first. So the revision is
//! read twice: once to divide it into pieces and measure them, and then piece by piece, as fast as the
//! client takes them. The pieces keep nothing from compaction, because the client may stall for ever.

use std::sync::Arc;

use bytes::BufMut;

use super::event;
use super::hub::EventFilter;
use crate::limits::Limit;
use crate::mvcc::{KeyRange, KeyReader, ReadError, RecordHead, RecordRef, Revision, StoreView};

/// A single event that is larger than a piece is read again for each of at most this many parts, so
/// that a frozen client holds only one of them.
const MAX_PARTS: usize = 8;

/// What a watch wants to be sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) range: KeyRange,
    pub(super) filter: EventFilter,
    pub(super) prev_kv: bool,
}

impl Selection {
    fn previous<'a>(&self, record: &RecordRef<'_>, store: &'a StoreView) -> Option<RecordHead<'a>> {
        self.prev_kv.then(|| event::previous(record, store)).flatten()
    }
}

/// Consecutive events of one revision, which are measured but not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadEvents {
    selection: Arc<Selection>,
    first: Revision,
    last: Revision,
    pub(super) count: usize,
    pub(super) encoded_bytes: usize,
    written_bytes: usize,
}

/// Divides the selected events of a revision into pieces.
pub(super) fn divide(
    store: &StoreView,
    selection: &Arc<Selection>,
    revision: i64,
) -> Result<Vec<UnreadEvents>, ReadError> {
    let mut pieces: Vec<UnreadEvents> = Vec::new();
    store.visit_changes(Revision::first_of(revision), &selection.range, |record| {
        if !selection.filter.matches(&record) {
            return Ok(true);
        }
        let bytes = event::encoded_len(&record.head(), selection.previous(&record, store));
        match pieces.last_mut() {
            Some(it) if !Limit::EventPieceBytes.is_exceeded_by(it.encoded_bytes + bytes) => {
                it.last = record.revision;
                it.count += 1;
                it.encoded_bytes += bytes;
            }
            _ => pieces.push(UnreadEvents {
                selection: Arc::clone(selection),
                first: record.revision,
                last: record.revision,
                count: 1,
                encoded_bytes: bytes,
                written_bytes: 0,
            }),
        }
        Ok(true)
    })?;
    Ok(pieces)
}

impl UnreadEvents {
    /// Writes the events, or the next part of a large one. Returns whether nothing is left.
    pub(super) fn write_next(
        &mut self,
        store: &StoreView,
        to: &mut impl BufMut,
    ) -> Result<bool, ReadError> {
        let mut bytes = Vec::with_capacity(self.encoded_bytes);
        store.visit_changes(self.first, &self.selection.range, |record| {
            if record.revision <= self.last && self.selection.filter.matches(&record) {
                let previous = self.selection.previous(&record, store);
                let prev_kv = previous.map(|it| store.read_kv(it.revision)).transpose()?;
                bytes.put(event::encode(record.to_record(), prev_kv));
            }
            Ok(record.revision < self.last)
        })?;
        // A compaction can only take events and previous values away, so the length shows it.
        if bytes.len() != self.encoded_bytes {
            return Err(ReadError::Compacted);
        }
        let part = Limit::EventPieceBytes.get().max(bytes.len().div_ceil(MAX_PARTS));
        let end = bytes.len().min(self.written_bytes + part);
        to.put_slice(&bytes[self.written_bytes..end]);
        self.written_bytes = end;
        Ok(end == bytes.len())
    }
}
