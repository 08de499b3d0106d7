//! What the fuzz targets need of raft: its messages, its log entries and its snapshots. Compiled
//! only for them.

use std::sync::Arc;

use bytes::Bytes;

use super::adapter::codec::{self, Decoder, Encoder, Malformed};
use super::adapter::types::{LogId, Membership, SnapshotMeta, StoredMembership, Vote, log_id};
use super::snapshot::incoming::{self, ReceiveError};
use super::snapshot::outgoing::{
    self, FinishAssembler, SnapshotBegin, SnapshotFinish, SnapshotSize,
};
use super::snapshot::stored_chunk::{StoredChunk, StoredChunkEncoder};
use crate::apply::State;
use crate::checkpoint::{Batch, BlockEncoder, Checkpoint, MemoryCheckpoint};
use crate::mvcc::{KeyValueHash, Record, RecordSource, Revision};

/// The encodings that raft reads. The fuzz corpus uses their names for its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireFormat {
    /// A vote in the log.
    Vote,
    /// The payload of a log entry of this kind.
    Payload(u8),
    /// A message with log entries, or a heartbeat.
    Append,
    /// The answer to [`WireFormat::Append`].
    Appended,
    /// A candidate's vote request.
    VoteRequest,
    /// The answer to [`WireFormat::VoteRequest`].
    Voted,
    /// The leader's request to take over the leadership.
    Transfer,
    /// The first message of a snapshot.
    Begin,
    /// The answer to [`WireFormat::Begin`].
    Received,
    /// A message with some records of a snapshot.
    Chunk,
    /// The size of a snapshot, which the leader announces before it.
    Size,
}

impl WireFormat {
    /// All encodings.
    pub const ALL: [WireFormat; 13] = [
        WireFormat::Vote,
        WireFormat::Payload(0),
        WireFormat::Payload(1),
        WireFormat::Payload(2),
        WireFormat::Append,
        WireFormat::Appended,
        WireFormat::VoteRequest,
        WireFormat::Voted,
        WireFormat::Transfer,
        WireFormat::Begin,
        WireFormat::Received,
        WireFormat::Chunk,
        WireFormat::Size,
    ];

    /// Decodes bytes and encodes the result again; `None` if decoding refuses them.
    pub fn reencode(self, bytes: Bytes) -> Option<Bytes> {
        match self {
            WireFormat::Vote => codec::decode_vote(bytes).ok().map(|it| codec::encode_vote(&it)),
            WireFormat::Payload(kind) => {
                let read = codec::decode_payload(kind, bytes).ok()?;
                let (written, bytes) = codec::encode_payload(&read);
                (written == kind).then_some(bytes)
            }
            WireFormat::Append => codec::decode_append_request(bytes)
                .ok()
                .map(|it| codec::encode_append_request(&it).freeze()),
            WireFormat::Appended => codec::decode_append_response(bytes)
                .ok()
                .map(|it| codec::encode_append_response(&it)),
            WireFormat::VoteRequest => {
                codec::decode_vote_request(bytes, 1).ok().map(|it| codec::encode_vote_request(&it))
            }
            WireFormat::Voted => {
                codec::decode_vote_response(bytes).ok().map(|it| codec::encode_vote_response(&it))
            }
            WireFormat::Transfer => codec::decode_transfer_request(bytes)
                .ok()
                .map(|it| codec::encode_transfer_request(&it)),
            WireFormat::Size => SnapshotSize::decode(bytes).ok().map(|it| it.encode()),
            WireFormat::Begin => SnapshotBegin::decode(bytes).ok().map(|it| it.encode()),
            WireFormat::Received => {
                outgoing::decode_last_revision(bytes).ok().map(outgoing::encode_last_revision)
            }
            WireFormat::Chunk => {
                let chunk = StoredChunk::decode(bytes).ok()?;
                let mut encoder = StoredChunkEncoder::new(chunk.id, chunk.after);
                for record in chunk.block().ok()?.records() {
                    // Such an input is larger than any chunk that a leader sends.
                    if encoder.add(record).is_some() {
                        return None;
                    }
                }
                encoder.take()
            }
        }
    }
}

const QUOTA_BYTES: u64 = 1 << 30;

/// The messages of a snapshot, in the order in which they are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMessages {
    /// The records, with plain values. On the wire each has a checksum, which no fuzzer would get past.
    pub chunks: Vec<Bytes>,
    /// The pieces of the last message.
    pub pieces: Vec<Bytes>,
}

/// Encodes one of [`SnapshotMessages::chunks`]: a CRC-32C, the snapshot's ID, and the records.
fn encode_plain_chunk(id: LogId, records: &[Record]) -> Bytes {
    let mut body = Encoder::default();
    outgoing::encode_log_id(&mut body, &id);
    for record in records.iter().map(Record::borrowed) {
        outgoing::encode_revision(&mut body, record.revision);
        body.length(record.encoded_len());
        record.encode_parts(|part| body.0.extend_from_slice(part));
    }
    [&crc32c::crc32c(&body.0).to_le_bytes()[..], &body.0[..]].concat().into()
}

fn decode_plain_chunk(bytes: Bytes) -> Result<(LogId, Vec<Record>), Malformed> {
    let mut decoder = Decoder(bytes);
    if decoder.u32()? != crc32c::crc32c(&decoder.0) {
        return Err(Malformed("a chunk's checksum is wrong".to_owned()));
    }
    let id = outgoing::decode_log_id(&mut decoder)?;

    let mut records = Vec::new();
    while !decoder.0.is_empty() {
        let revision = outgoing::decode_revision(&mut decoder)?;
        let record = Record::decode(revision, &decoder.bytes()?);
        records.push(record.map_err(|error| Malformed(error.to_string()))?);
    }
    Ok((id, records))
}

/// The hash that the last message of a snapshot has.
fn hash_as_stored(state: &State) -> Option<KeyValueHash> {
    BlockEncoder::hash_all(&state.kv.scan(0).ok()?).ok()
}

/// A state that can be sent as a snapshot, or that was received as one.
pub struct SnapshotState {
    id: LogId,
    vote: Vote,
    membership: StoredMembership,
    state: State,
    checkpoint: Arc<MemoryCheckpoint>,
}

impl SnapshotState {
    /// The state of a leader. Its records are written to `checkpoint`, from which they are read
    /// when the snapshot is sent.
    pub fn from_state(
        mut state: State,
        checkpoint: Arc<MemoryCheckpoint>,
    ) -> Option<SnapshotState> {
        let at = state.last_applied()?;
        let delta = state.take_checkpoint_delta(usize::MAX);
        let batch = Batch {
            puts: delta.records,
            removes: delta.removed,
            metadata: delta.metadata,
            applied: at.index,
        };
        checkpoint.write(&batch).ok()?;
        state.kv.mark_written(state.revision(), 0);
        let id = log_id(at.term, at.index);
        let membership = StoredMembership::new(Some(id), Membership::default());
        Some(SnapshotState {
            id,
            vote: Vote::new_committed(at.term, 1),
            membership,
            state,
            checkpoint,
        })
    }

    /// The hash of all records.
    pub fn hash(&self) -> Option<KeyValueHash> {
        self.state.kv.hash(0).ok()
    }

    /// The metadata of the state: everything but the keys.
    pub fn state_metadata(&self) -> Bytes {
        self.state.encode_snapshot_metadata()
    }

    /// The first message with records, as a leader sends it.
    pub fn first_chunk(&self) -> Option<Bytes> {
        let start = Revision::default();
        let mut encoder = StoredChunkEncoder::new(self.id, start);
        let mut full = None;
        let scan = self.state.kv.scan(0).ok()?;
        let read = scan.for_each_as_stored(start, &mut |record| {
            full = full.take().or(encoder.add(record));
            std::ops::ControlFlow::Continue(())
        });
        read.ok()?;
        full.or_else(|| encoder.take())
    }

    /// Encodes the messages of a snapshot of this state, with `records_per_chunk` records in each
    /// chunk.
    pub fn to_messages(&self, records_per_chunk: usize) -> Option<SnapshotMessages> {
        let mut records = Vec::new();
        let all = self.state.kv.scan(0).ok()?;
        all.for_each_from(Revision::default(), &mut |record| {
            records.push(record.to_record());
            std::ops::ControlFlow::Continue(())
        })
        .ok()?;
        let chunk = |records: &[_]| encode_plain_chunk(self.id, records);
        let hashed = hash_as_stored(&self.state)?;
        let finish = SnapshotFinish {
            vote: self.vote,
            meta: SnapshotMeta {
                last_log_id: Some(self.id),
                last_membership: self.membership.clone(),
            },
            state_metadata: self.state_metadata(),
            hash: hashed.hash,
            revision: hashed.revision,
        };
        Some(SnapshotMessages {
            chunks: records.chunks(records_per_chunk.max(1)).map(chunk).collect(),
            pieces: finish.encode(&self.id),
        })
    }

    /// Receives a snapshot as a member does, but into memory; `None` if the last message is
    /// incomplete. With `fix_hash`, the hash in the last message is replaced by the one that the
    /// records have, so that fuzzed records get past the check of the hash.
    ///
    /// # Errors
    ///
    /// The reason why the snapshot is refused.
    pub fn receive(
        messages: SnapshotMessages,
        fix_hash: bool,
    ) -> Result<Option<SnapshotState>, String> {
        let to_text = |it: ReceiveError| it.to_string();
        let (checkpoint, mut snapshot_id) = (MemoryCheckpoint::default(), None);
        for bytes in messages.chunks {
            let (id, mut records) = decode_plain_chunk(bytes).map_err(|error| error.to_string())?;
            if *snapshot_id.get_or_insert(id) != id {
                return Err(to_text(ReceiveError::NotBegun(id)));
            }
            let last = checkpoint.last_revision().map_err(|it| it.to_string())?;
            records.retain(|it| it.revision > last);
            let batch = Batch { puts: records.into(), ..Batch::default() };
            checkpoint.write(&batch).map_err(|it| it.to_string())?;
        }
        let (mut pieces, checkpoint) = (FinishAssembler::default(), Arc::new(checkpoint));
        for bytes in messages.pieces {
            let (id, finish) = pieces.add(bytes).map_err(|it| it.to_string())?;
            if *snapshot_id.get_or_insert(id) != id {
                return Err(to_text(ReceiveError::NotBegun(id)));
            }
            let Some(mut finish) = finish else { continue };
            let metadata = incoming::checkpoint_metadata(&finish).map_err(to_text)?;
            let records = Arc::clone(&checkpoint) as Arc<dyn RecordSource>;
            if fix_hash
                && let Ok(state) = State::open(Arc::clone(&records), metadata.clone(), QUOTA_BYTES)
                && let Some(KeyValueHash { hash, revision, .. }) = hash_as_stored(&state)
            {
                (finish.hash, finish.revision) = (hash, revision);
            }
            let state = incoming::open_and_check(records, metadata, &finish, id, QUOTA_BYTES)
                .map_err(to_text)?;
            let SnapshotFinish { vote, meta, .. } = finish;
            return Ok(Some(SnapshotState {
                id,
                vote,
                membership: meta.last_membership,
                state,
                checkpoint,
            }));
        }
        Ok(None)
    }

    /// The checkpoint with the state's records.
    pub fn checkpoint(&self) -> &MemoryCheckpoint {
        &self.checkpoint
    }
}
