//! Sends a snapshot as the leader. The snapshot is a scan of the state after a certain log entry,
//! which later writes do not change.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use tokio::sync::{OnceCell, mpsc};

use super::stored_chunk::StoredChunkEncoder;
use crate::api_error::ApiError;
use crate::checkpoint::BlockEncoder;
use crate::limits::Limit;
use crate::mvcc::{KeyValueHash, Revision, StoreError, StoreScan};
use crate::platform::threads;
use crate::raft::adapter::codec::{Decoder, Encoder, Malformed};
use crate::raft::adapter::types::{LogId, SnapshotMeta};

/// A snapshot that is being sent. While it exists, compaction does not delete the records that it
/// needs, within the limit of every reader.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    /// The last applied entry. It identifies the snapshot, because all members have the same state
    /// after applying the same entry.
    pub(crate) id: LogId,
    pub(crate) meta: SnapshotMeta,
    /// The metadata of the replicated state: everything except the keys, such as leases and
    /// members.
    pub(crate) state_metadata: Bytes,
    /// About how much disk space the receiver needs for it.
    pub(crate) disk_bytes: u64,
    scan: StoreScan,
    /// The hash of all records. It is computed once, either while they are sent or by a separate scan.
    hash: OnceCell<Result<KeyValueHash, StoreError>>,
}

impl OutgoingSnapshot {
    pub(crate) fn new(
        id: LogId,
        meta: SnapshotMeta,
        state_metadata: Bytes,
        disk_bytes: u64,
        scan: StoreScan,
    ) -> Arc<OutgoingSnapshot> {
        Arc::new(OutgoingSnapshot {
            id,
            meta,
            state_metadata,
            disk_bytes,
            scan,
            hash: OnceCell::new(),
        })
    }

    /// The revision to which the store was compacted when the snapshot was made.
    pub(super) fn compacted(&self) -> i64 {
        self.scan.compacted()
    }

    /// Whether the snapshot has kept too many compacted records, and cannot be sent any more.
    pub(crate) fn has_expired(&self) -> bool {
        self.scan.has_ended()
    }

    /// The hash of all records, with which the receiver checks that it has them all.
    pub(crate) async fn hash(self: &Arc<Self>) -> Result<KeyValueHash, StoreError> {
        let compute = || async {
            let snapshot = Arc::clone(self);
            let ended =
                || Err(StoreError::Io("the thread that hashes a snapshot has stopped".to_owned()));
            let hash = threads::run_blocking(move || BlockEncoder::hash_all(&snapshot.scan)).await;
            hash.unwrap_or_else(ended)
        };
        self.hash.get_or_init(compute).await.clone()
    }

    /// The records after `after`, in encoded chunks. A separate thread reads them, up to two chunks
    /// ahead, until the returned receiver is dropped.
    pub(crate) fn chunks(
        self: &Arc<Self>,
        after: Revision,
    ) -> mpsc::Receiver<Result<Bytes, StoreError>> {
        let snapshot = Arc::clone(self);
        threads::read_ahead(2, move |send| {
            let mut is_receiving = true;
            let mut send_chunk = |chunk: Option<Bytes>| {
                is_receiving = is_receiving && chunk.is_none_or(|chunk| send(Ok(chunk)));
                if is_receiving { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };

            match snapshot.read_chunks(after, &mut send_chunk) {
                // All records were read, so the hash is known without another scan.
                Ok(hash) if is_receiving && after == Revision::default() => {
                    let _ = snapshot.hash.set(Ok(hash));
                }
                Ok(_) => {}
                Err(error) => {
                    send(Err(error));
                }
            }
        })
    }

    /// Returns the hash of the records that it has read.
    fn read_chunks(
        &self,
        after: Revision,
        send: &mut dyn FnMut(Option<Bytes>) -> ControlFlow<()>,
    ) -> Result<KeyValueHash, StoreError> {
        let mut encoder = StoredChunkEncoder::new(self.id, after);
        self.scan.for_each_as_stored(successor(after), &mut |record| send(encoder.add(record)))?;
        let _ = send(encoder.take());
        Ok(encoder.records.hash_of(&self.scan))
    }
}

fn successor(at: Revision) -> Revision {
    Revision { sub: at.sub.saturating_add(1), ..at }
}

/// Announces a snapshot, so that the receiver can check that it has room.
#[derive(Debug)]
pub(crate) struct SnapshotSize {
    pub(crate) id: LogId,
    pub(crate) disk_bytes: u64,
}

/// The first message of a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotBegin {
    pub(crate) id: LogId,
}

/// The last message of a snapshot. It contains the metadata, and the hash of all records, with
/// which the receiver checks them.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFinish {
    pub(crate) vote: crate::raft::adapter::types::Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) state_metadata: Bytes,
    pub(crate) hash: u32,
    pub(crate) revision: i64,
}

pub(crate) fn encode_log_id(encoder: &mut Encoder, it: &LogId) {
    encoder.u64(*it.leader_id);
    encoder.u64(it.index);
}

pub(crate) fn decode_log_id(decoder: &mut Decoder) -> Result<LogId, Malformed> {
    Ok(crate::raft::adapter::types::log_id(decoder.u64()?, decoder.u64()?))
}

pub(crate) fn encode_revision(encoder: &mut Encoder, it: Revision) {
    encoder.u64(it.main.cast_unsigned());
    encoder.u64(it.sub.cast_unsigned());
}

pub(crate) fn decode_revision(decoder: &mut Decoder) -> Result<Revision, Malformed> {
    Ok(Revision { main: decoder.u64()?.cast_signed(), sub: decoder.u64()?.cast_signed() })
}

/// Encodes the answer to [`SnapshotBegin`], which is the revision of the last record that the
/// receiver already has.
pub(crate) fn encode_last_revision(at: Revision) -> Bytes {
    let mut encoder = Encoder::default();
    encode_revision(&mut encoder, at);
    encoder.0.freeze()
}

pub(crate) fn decode_last_revision(bytes: Bytes) -> Result<Revision, Malformed> {
    let mut decoder = Decoder(bytes);
    let at = decode_revision(&mut decoder)?;
    decoder.check_end()?;
    Ok(at)
}

impl SnapshotSize {
    pub(crate) fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encode_log_id(&mut encoder, &self.id);
        encoder.u64(self.disk_bytes);
        encoder.0.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<SnapshotSize, Malformed> {
        let mut decoder = Decoder(bytes);
        let size = SnapshotSize { id: decode_log_id(&mut decoder)?, disk_bytes: decoder.u64()? };
        decoder.check_end()?;
        Ok(size)
    }
}

impl SnapshotBegin {
    pub(crate) fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encode_log_id(&mut encoder, &self.id);
        encoder.0.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<SnapshotBegin, Malformed> {
        let mut decoder = Decoder(bytes);
        let id = decode_log_id(&mut decoder)?;
        decoder.check_end()?;
        Ok(SnapshotBegin { id })
    }
}

/// The encoding of [`SnapshotFinish`]. It is sent in pieces, because it contains all leases, and
/// can therefore be long.
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedFinish {
    #[prost(bytes = "bytes", tag = "1")]
    vote: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    meta: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    state_metadata: Bytes,
    #[prost(uint32, tag = "4")]
    hash: u32,
    #[prost(int64, tag = "5")]
    revision: i64,
    // 0.5 sends a flag with the tag 6, which is ignored.
}

impl SnapshotFinish {
    /// Encodes the message in pieces of at most a chunk's size. Each contains its number, the
    /// number of pieces and the checksum of the whole.
    pub(crate) fn encode(&self, snapshot_id: &LogId) -> Vec<Bytes> {
        let whole = EncodedFinish {
            vote: crate::raft::adapter::codec::encode_vote(&self.vote),
            // This cannot fail: maps with integer keys and lists of strings can always be written
            // as JSON.
            meta: serde_json::to_vec(&self.meta).unwrap_or_default().into(),
            state_metadata: self.state_metadata.clone(),
            hash: self.hash,
            revision: self.revision,
        }
        .encode_to_vec();
        let sum = crc32c::crc32c(&whole);
        let pieces = whole.chunks(Limit::SnapshotChunkBytes.get());
        let count = pieces.len();
        pieces
            .enumerate()
            .map(|(n, piece)| {
                let mut encoder = Encoder(BytesMut::with_capacity(piece.len() + 64));
                encode_log_id(&mut encoder, snapshot_id);
                encoder.u64(n as u64);
                encoder.u64(count as u64);
                encoder.u64(u64::from(sum));
                encoder.bytes(piece);
                encoder.0.freeze()
            })
            .collect()
    }
}

/// Joins the pieces of a [`SnapshotFinish`].
#[derive(Debug, Default)]
pub(crate) struct FinishAssembler {
    count: u64,
    bytes: BytesMut,
}

impl FinishAssembler {
    /// The maximum size of the joined pieces.
    const MAX_BYTES: usize = 1 << 30;

    /// Adds a piece. The last one returns the whole message.
    pub(crate) fn add(
        &mut self,
        bytes: Bytes,
    ) -> Result<(LogId, Option<SnapshotFinish>), Malformed> {
        let mut decoder = Decoder(bytes);
        let id = decode_log_id(&mut decoder)?;
        let (n, count, sum) = (decoder.u64()?, decoder.u64()?, decoder.u64()?);
        if n == 0 {
            *self = FinishAssembler::default();
        }
        if n != self.count || self.bytes.len() > Self::MAX_BYTES {
            return Err(Malformed(format!("piece {n} where {} should be", self.count)));
        }
        self.bytes.extend_from_slice(&decoder.bytes()?);
        self.count += 1;
        if self.count < count {
            return Ok((id, None));
        }
        let whole = std::mem::take(&mut self.bytes).freeze();
        if u64::from(crc32c::crc32c(&whole)) != sum {
            return Err(Malformed("the end of a snapshot has a wrong checksum".to_owned()));
        }
        let malformed = |it: &dyn std::fmt::Display| Malformed(it.to_string());
        let EncodedFinish { vote, meta, state_metadata, hash, revision } =
            EncodedFinish::decode(whole).map_err(|it| malformed(&it))?;
        let finish = SnapshotFinish {
            vote: crate::raft::adapter::codec::decode_vote(vote)?,
            meta: serde_json::from_slice(&meta).map_err(|it| malformed(&it))?,
            state_metadata,
            hash,
            revision,
        };
        Ok((id, Some(finish)))
    }
}

/// The error for openraft if the state cannot be scanned.
pub(crate) fn scan_error(error: &crate::mvcc::ReadError) -> std::io::Error {
    std::io::Error::other(format!("{error}: {}", ApiError::StorageFailed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::adapter::types::log_id;

    #[test]
    fn messages_with_extra_bytes_are_refused() {
        let begin = SnapshotBegin { id: log_id(3, 9) }.encode();
        assert_eq!(SnapshotBegin::decode(begin.clone()).unwrap().id, log_id(3, 9));
        assert!(SnapshotBegin::decode([&begin[..], b"x"].concat().into()).is_err());
        let at = Revision { main: 7, sub: 1 };
        assert_eq!(decode_last_revision(encode_last_revision(at)).unwrap(), at);
        assert!(
            decode_last_revision([&encode_last_revision(at)[..], b"x"].concat().into()).is_err()
        );
    }
}
