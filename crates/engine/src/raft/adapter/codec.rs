//! The binary format of raft's log entries and of the messages between members.
//!
//! Integers are little-endian. An optional value is preceded by a byte that tells whether it is
//! present. A membership is stored as openraft's JSON, so that people who examine a log can read
//! it. It is written so rarely that its length does not matter.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};

use crate::apply::Command;
use crate::log;
use crate::raft::adapter::types::{
    Entry, LogCommand, LogId, Membership, Payload, RaftTypes, Vote, log_id,
};
use crate::transport::frame;

/// The error for bytes that are not a valid message or log entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot be read: {0}")]
pub(crate) struct Malformed(pub(crate) String);

type Decoded<T> = Result<T, Malformed>;

// The kinds of payloads of a log entry.
const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// Encodes the payload of a log entry, as the number of its kind and its bytes.
pub(crate) fn encode_payload(payload: &Payload) -> (u8, Bytes) {
    match payload {
        EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
        EntryPayload::Normal(LogCommand(command)) => (KIND_NORMAL, command.as_bytes().clone()),
        // This cannot fail: maps with integer keys and lists of strings can always be written as
        // JSON.
        EntryPayload::Membership(it) => {
            (KIND_MEMBERSHIP, serde_json::to_vec(it).unwrap_or_default().into())
        }
    }
}

/// Decodes what [`encode_payload`] returned. The result may contain a part of `bytes` and is kept
/// as long as the log entry. So `bytes` must not be part of a much larger buffer, which would stay in
/// memory, too.
pub(crate) fn decode_payload(kind: u8, bytes: Bytes) -> Decoded<Payload> {
    Ok(match kind {
        KIND_BLANK if bytes.is_empty() => EntryPayload::Blank,
        KIND_BLANK => return Err(Malformed(format!("{} bytes in a blank entry", bytes.len()))),
        KIND_NORMAL => {
            let command = Command::from_bytes(bytes).map_err(|it| Malformed(it.to_string()))?;
            EntryPayload::Normal(LogCommand(command))
        }
        KIND_MEMBERSHIP => EntryPayload::Membership(decode_membership(&bytes)?),
        kind => return Err(Malformed(format!("an entry of kind {kind}"))),
    })
}

/// Decodes a membership from its JSON.
pub(crate) fn decode_membership(bytes: &[u8]) -> Decoded<Membership> {
    serde_json::from_slice(bytes).map_err(|it| Malformed(it.to_string()))
}

/// Converts an entry of openraft to one of the log.
pub(crate) fn to_log_entry(entry: &Entry) -> log::Entry {
    let (kind, payload) = encode_payload(&entry.payload);
    let LogId { leader_id, index } = entry.log_id;
    log::Entry { term: *leader_id, index, kind, payload }
}

/// Converts an entry of the log to one of openraft.
pub(crate) fn from_log_entry(entry: log::Entry) -> Decoded<Entry> {
    let payload = decode_payload(entry.kind, entry.payload)?;
    Ok(Entry { log_id: log_id(entry.term, entry.index), payload })
}

/// Converts a log ID to a position in the log.
pub(crate) fn log_position(id: &LogId) -> log::EntryPosition {
    log::EntryPosition { term: *id.leader_id, index: id.index }
}

/// Converts a position in the log to a log ID.
pub(crate) fn log_id_at(position: log::EntryPosition) -> LogId {
    log_id(position.term, position.index)
}

/// Appends values to a message.
#[derive(Debug, Default)]
pub(crate) struct Encoder(pub(crate) BytesMut);

impl Encoder {
    pub(crate) fn u8(&mut self, it: u8) {
        self.0.put_u8(it);
    }

    pub(crate) fn u64(&mut self, it: u64) {
        self.0.put_u64_le(it);
    }

    pub(crate) fn bytes(&mut self, it: &[u8]) {
        self.length(it.len());
        self.0.put_slice(it);
    }

    /// The length of the bytes that are appended next.
    pub(crate) fn length(&mut self, it: usize) {
        // This cannot overflow: messages are limited to the length of a frame, which is far
        // shorter.
        self.0.put_u32_le(u32::try_from(it).unwrap_or(u32::MAX));
    }

    pub(crate) fn vote(&mut self, vote: &Vote) {
        self.u64(vote.leader_id.term);
        self.u64(vote.leader_id.voted_for);
        self.u8(u8::from(vote.committed));
    }

    pub(crate) fn log_id(&mut self, id: Option<&LogId>) {
        self.u8(u8::from(id.is_some()));
        if let Some(id) = id {
            self.u64(*id.leader_id);
            self.u64(id.index);
        }
    }
}

/// Reads the values of a message in the order in which [`Encoder`] appended them.
#[derive(Debug)]
pub(crate) struct Decoder(pub(crate) Bytes);

impl Decoder {
    fn check_length(&self, count: usize) -> Decoded<()> {
        let short = || Malformed(format!("{} bytes where {count} should be", self.0.len()));
        if self.0.len() >= count { Ok(()) } else { Err(short()) }
    }

    pub(crate) fn u8(&mut self) -> Decoded<u8> {
        self.check_length(1)?;
        Ok(self.0.get_u8())
    }

    pub(crate) fn bool(&mut self) -> Decoded<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            it => Err(Malformed(format!("{it} for yes or no"))),
        }
    }

    pub(crate) fn u32(&mut self) -> Decoded<u32> {
        self.check_length(4)?;
        Ok(self.0.get_u32_le())
    }

    pub(crate) fn u64(&mut self) -> Decoded<u64> {
        self.check_length(8)?;
        Ok(self.0.get_u64_le())
    }

    /// A byte string, as a part of the message's buffer.
    pub(crate) fn bytes(&mut self) -> Decoded<Bytes> {
        let length = self.u32()? as usize;
        self.check_length(length)?;
        Ok(self.0.split_to(length))
    }

    pub(crate) fn vote(&mut self) -> Decoded<Vote> {
        let (term, node) = (self.u64()?, self.u64()?);
        let committed = self.bool()?;
        Ok(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
    }

    pub(crate) fn log_id(&mut self) -> Decoded<Option<LogId>> {
        Ok(if self.bool()? { Some(log_id(self.u64()?, self.u64()?)) } else { None })
    }

    /// Fails if the message has further bytes.
    pub(crate) fn check_end(&self) -> Decoded<()> {
        let left = self.0.len();
        if left == 0 { Ok(()) } else { Err(Malformed(format!("{left} bytes too many"))) }
    }
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut encoder = Encoder::default();
    encoder.vote(vote);
    encoder.0.freeze()
}

pub(crate) fn decode_vote(bytes: Bytes) -> Decoded<Vote> {
    let mut decoder = Decoder(bytes);
    let vote = decoder.vote()?;
    decoder.check_end()?;
    Ok(vote)
}

pub(crate) fn encode_append_request(request: &AppendEntriesRequest<RaftTypes>) -> BytesMut {
    let payloads: Vec<_> = request.entries.iter().map(|it| encode_payload(&it.payload)).collect();
    let size = payloads.iter().map(|(_, it)| it.len() + 21).sum::<usize>() + 64;
    let mut encoder = Encoder(BytesMut::with_capacity(size));
    encoder.vote(&request.vote);
    encoder.log_id(request.prev_log_id.as_ref());
    encoder.log_id(request.leader_commit.as_ref());
    for (entry, (kind, payload)) in request.entries.iter().zip(payloads) {
        encoder.u64(*entry.log_id.leader_id);
        encoder.u64(entry.log_id.index);
        encoder.u8(kind);
        encoder.bytes(&payload);
    }
    encoder.0
}

pub(crate) fn decode_append_request(bytes: Bytes) -> Decoded<AppendEntriesRequest<RaftTypes>> {
    let mut decoder = Decoder(bytes);
    let vote = decoder.vote()?;
    let (prev_log_id, leader_commit) = (decoder.log_id()?, decoder.log_id()?);
    let mut entries: Vec<Entry> = Vec::new();
    let after = |index: u64| {
        let beyond = || Malformed(format!("nothing can follow on entry {index}"));
        index.checked_add(1).ok_or_else(beyond)
    };
    let mut next = prev_log_id.map_or(Ok(0), |it| after(it.index))?;
    while !decoder.0.is_empty() {
        let log_id = log_id(decoder.u64()?, decoder.u64()?);
        if log_id.index != next {
            return Err(Malformed(format!("entry {} where {next} should be", log_id.index)));
        }
        next = after(next)?;
        let kind = decoder.u8()?;
        let payload = decode_payload(kind, frame::keep(decoder.bytes()?))?;
        entries.push(Entry { log_id, payload });
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// A follower's answer to log entries or a heartbeat. It does not name the entries that it answers,
/// because the leader knows which it has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    /// The follower has the log up to the end of the message on disk.
    Success,
    /// The follower lacks the entry that precedes the message. The hint has samples of its log, from
    /// which the leader sees where to go on. Without one, the leader bisects.
    Conflict(Option<ConflictHint<RaftTypes>>),
    /// The follower has this later vote.
    HigherVote(Vote),
}

impl From<AppendResult<RaftTypes>> for AppendResponse {
    fn from(result: AppendResult<RaftTypes>) -> AppendResponse {
        match result {
            Ok(_) => AppendResponse::Success,
            // A leader of 0.5 cannot read a hint. One of 0.6 can, so 0.7 can pass it on here.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendResponse::Conflict(None),
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    let mut encoder = Encoder::default();
    match response {
        AppendResponse::Success => encoder.u8(0),
        AppendResponse::Conflict(None) => encoder.u8(2),
        AppendResponse::HigherVote(vote) => {
            encoder.u8(3);
            encoder.vote(vote);
        }
        AppendResponse::Conflict(Some(hint)) => {
            encoder.u8(4);
            for sample in &hint.log_ids {
                encoder.u64(*sample.leader_id);
                encoder.u64(sample.index);
            }
        }
    }
    encoder.0.freeze()
}

pub(crate) fn decode_append_response(bytes: Bytes) -> Decoded<AppendResponse> {
    let mut decoder = Decoder(bytes);
    let response = match decoder.u8()? {
        0 => AppendResponse::Success,
        2 => AppendResponse::Conflict(None),
        3 => AppendResponse::HigherVote(decoder.vote()?),
        4 => AppendResponse::Conflict(Some(decode_conflict_hint(&mut decoder)?)),
        kind => return Err(Malformed(format!("an answer of kind {kind}"))),
    };
    decoder.check_end()?;
    Ok(response)
}

/// Reads log IDs up to the end of the message. openraft relies on their order, and computes the
/// index after the last one.
fn decode_conflict_hint(decoder: &mut Decoder) -> Decoded<ConflictHint<RaftTypes>> {
    let mut samples: Vec<LogId> = Vec::new();
    while !decoder.0.is_empty() {
        let sample = log_id(decoder.u64()?, decoder.u64()?);
        let is_in_order = samples
            .last()
            .is_none_or(|last| last.index < sample.index && *last.leader_id <= *sample.leader_id);
        if !is_in_order || sample.index == u64::MAX {
            return Err(Malformed(format!("entry {} in a conflict's hint", sample.index)));
        }
        samples.push(sample);
    }
    Ok(ConflictHint::new(samples))
}

pub(crate) fn encode_vote_request(request: &VoteRequest<RaftTypes>) -> Bytes {
    let mut encoder = Encoder::default();
    encoder.vote(&request.vote);
    encoder.log_id(request.last_log_id.as_ref());
    encoder.u8(u8::from(request.leadership_transfer_from.is_some()));
    encoder.0.freeze()
}

/// Decodes a vote request for a voter whose last vote was for the member `voted_for`.
///
/// The message only says whether a leader has asked for this campaign. That was the leader of the
/// term before, and its request overrides the lease only of a voter that still follows it.
pub(crate) fn decode_vote_request(bytes: Bytes, voted_for: u64) -> Decoded<VoteRequest<RaftTypes>> {
    let mut decoder = Decoder(bytes);
    let mut request = VoteRequest::<RaftTypes>::new(decoder.vote()?, decoder.log_id()?);
    let former_leader =
        Vote::new_committed(request.vote.leader_id.term.saturating_sub(1), voted_for);
    request.leadership_transfer_from = decoder.bool()?.then_some(former_leader);
    decoder.check_end()?;
    Ok(request)
}

pub(crate) fn encode_vote_response(response: &VoteResponse<RaftTypes>) -> Bytes {
    let mut encoder = Encoder::default();
    encoder.vote(&response.vote);
    encoder.log_id(response.last_log_id.as_ref());
    encoder.u8(u8::from(response.vote_granted));
    encoder.0.freeze()
}

pub(crate) fn decode_vote_response(bytes: Bytes) -> Decoded<VoteResponse<RaftTypes>> {
    let mut decoder = Decoder(bytes);
    let (vote, last_log_id) = (decoder.vote()?, decoder.log_id()?);
    let vote_granted = decoder.bool()?;
    decoder.check_end()?;
    Ok(VoteResponse { vote, vote_granted, last_log_id })
}

pub(crate) fn encode_transfer_request(request: &TransferLeaderRequest<RaftTypes>) -> Bytes {
    let mut encoder = Encoder::default();
    encoder.vote(request.from_leader());
    encoder.u64(*request.to_node_id());
    encoder.log_id(request.last_log_id());
    encoder.0.freeze()
}

pub(crate) fn decode_transfer_request(bytes: Bytes) -> Decoded<TransferLeaderRequest<RaftTypes>> {
    let mut decoder = Decoder(bytes);
    let request = TransferLeaderRequest::new(decoder.vote()?, decoder.u64()?, decoder.log_id()?);
    decoder.check_end()?;
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_io::proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::apply::{Operation, ProposalId};
    use crate::raft::adapter::types::{MemberInfo, StoredMembership};

    fn append_request() -> AppendEntriesRequest<RaftTypes> {
        let put = Operation::Put(PutRequest { key: "a:\0\u{ff}".into(), ..PutRequest::default() });
        let command = Command::new(ProposalId { proposer: 1, serial: 2 }, &put);
        let nodes = BTreeMap::from([(u64::MAX, MemberInfo::default()), (7, MemberInfo::default())]);
        let membership = Membership::new(vec![BTreeSet::from([u64::MAX])], nodes).unwrap();
        let entry = |index, payload| Entry { log_id: log_id(3, index), payload };
        AppendEntriesRequest {
            vote: Vote::new_committed(3, u64::MAX),
            prev_log_id: Some(log_id(2, 9)),
            leader_commit: Some(log_id(2, 8)),
            entries: vec![
                entry(10, EntryPayload::Blank),
                entry(11, EntryPayload::Normal(LogCommand(command))),
                entry(12, EntryPayload::Membership(membership)),
            ],
        }
    }

    #[test]
    fn an_append_request_decodes_to_what_was_encoded() {
        let request = append_request();
        let read = decode_append_request(encode_append_request(&request).freeze()).unwrap();
        assert_eq!(format!("{read:?}"), format!("{request:?}"));
        assert_eq!(read.entries, request.entries);
        for entry in request.entries {
            assert_eq!(from_log_entry(to_log_entry(&entry)).unwrap(), entry);
        }
    }

    fn conflict_with(samples: &[(u64, u64)]) -> AppendResponse {
        let samples = samples.iter().map(|&(term, index)| log_id(term, index));
        AppendResponse::Conflict(Some(ConflictHint::new(samples.collect())))
    }

    #[test]
    fn a_conflict_is_read_with_and_without_a_hint() {
        let without_hint = AppendResponse::Conflict(None);
        for response in
            [without_hint, conflict_with(&[]), conflict_with(&[(2, 8), (2, 9), (4, 20)])]
        {
            let read = decode_append_response(encode_append_response(&response));
            assert_eq!(read, Ok(response));
        }

        // The next release sends these bytes to this one.
        let sent = [&[4_u8][..], &2_u64.to_le_bytes()[..], &9_u64.to_le_bytes()[..]].concat();
        assert_eq!(decode_append_response(sent.into()), Ok(conflict_with(&[(2, 9)])));
    }

    #[test]
    fn a_hint_that_describes_no_log_is_refused() {
        for samples in
            [[(2, 9), (2, 9)], [(2, 9), (3, 8)], [(3, 8), (2, 9)], [(2, 9), (2, u64::MAX)]]
        {
            let encoded = encode_append_response(&conflict_with(&samples));
            assert!(decode_append_response(encoded).is_err(), "{samples:?}");
        }

        let whole = encode_append_response(&conflict_with(&[(2, 9)]));
        assert!(decode_append_response(whole.slice(..whole.len() - 1)).is_err());
    }

    #[test]
    fn a_conflict_is_sent_without_its_hint_which_0_5_cannot_read() {
        let hint = Some(ConflictHint::new(vec![log_id(2, 9)]));
        let result: AppendResult<RaftTypes> =
            Err(AppendError::Conflict { log_id: log_id(3, 12), hint });
        assert_eq!(encode_append_response(&result.into()), Bytes::from_static(&[2]));
    }

    /// Logs, checkpoints and snapshots of all releases have this JSON, which openraft's types define.
    #[test]
    fn a_membership_keeps_its_json() {
        let json = r#"{"log_id":{"leader_id":3,"index":12},"membership":{"configs":[[7]],"nodes":{"7":{"peer_urls":["http://a:2380"],"wants_vote":true},"8":{"peer_urls":[],"wants_vote":false}}}}"#;
        let stored: StoredMembership = serde_json::from_str(json).unwrap();
        assert_eq!(*stored.log_id(), Some(log_id(3, 12)));
        assert_eq!(stored.voter_ids().collect::<Vec<_>>(), [7]);
        assert_eq!(serde_json::to_string(&stored).unwrap(), json);
    }

    #[test]
    fn a_transfer_is_attributed_to_the_leader_of_the_term_before() {
        let mut request = VoteRequest::new(Vote::new(5, 7), Some(log_id(4, 9)));
        assert_eq!(decode_vote_request(encode_vote_request(&request), 8).unwrap(), request);
        request.leadership_transfer_from = Some(Vote::new_committed(4, 8));
        assert_eq!(decode_vote_request(encode_vote_request(&request), 8).unwrap(), request);
    }

    #[test]
    fn a_blank_entry_with_content_is_refused() {
        assert_eq!(decode_payload(KIND_BLANK, Bytes::new()).unwrap(), EntryPayload::Blank);
        assert!(decode_payload(KIND_BLANK, Bytes::from_static(b"x")).is_err());
    }

    #[test]
    fn the_highest_index_is_refused_because_no_entry_can_follow() {
        let last = u64::MAX;
        let after_last =
            AppendEntriesRequest { prev_log_id: Some(log_id(2, last)), ..append_request() };
        assert!(decode_append_request(encode_append_request(&after_last).freeze()).is_err());
        let entry = Entry { log_id: log_id(3, last), payload: EntryPayload::Blank };
        let prev_log_id = Some(log_id(2, last - 1));
        let with_last =
            AppendEntriesRequest { prev_log_id, entries: vec![entry], ..append_request() };
        assert!(decode_append_request(encode_append_request(&with_last).freeze()).is_err());
    }

    #[test]
    fn truncated_or_changed_bytes_never_cause_a_panic() {
        let whole = encode_append_request(&append_request()).freeze();
        for end in 0..whole.len() {
            let _ = decode_append_request(whole.slice(..end));
            let _ = decode_vote_request(whole.slice(..end), 1);
            let _ = decode_vote_response(whole.slice(..end));
            let _ = decode_append_response(whole.slice(..end));
            let _ = decode_transfer_request(whole.slice(..end));
            for bit in 0..8 {
                let mut bytes = whole.to_vec();
                bytes[end] ^= 1 << bit;
                let _ = decode_append_request(bytes.into());
            }
        }
    }
}
