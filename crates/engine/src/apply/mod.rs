//! The replicated state, which changes only by applying operations in log order.
//!
//! ```text
//! check ──> Operation ──> log ──> State::apply ──> AppliedOperation ─┬─> answer to the proposer
//!                                     │                              └─> watches, lessor
//!                                     └─> State::take_checkpoint_delta ──> checkpoint
//! ```
//!
//! Applying is deterministic: the same operations give the same state and the same answers on every
//! member, however they are batched. Nothing here reads a clock, draws a random number or iterates
//! over a map whose order differs from run to run.
//!
//! Operations have the same effect as in etcd's `etcdserver/txn` and `etcdserver/apply`. Requests
//! that can be refused before they are proposed are refused as in etcd's `api/v3rpc/key.go`
//! ([`check`]).

mod alarms;
mod auth;
pub mod check;
mod doubts;
mod duplicate_keys;
mod format;
mod leases;
mod members;
mod metadata;
pub mod moves;
mod operation;
mod operation_counts;
mod pairs;
mod perform;
mod quota;
mod range;
mod read;
mod response_budget;
mod response_encoder;
mod state;
mod txn;
mod work;
mod write;

pub use auth::{
    AuthChange, AuthData, AuthStore, Caller, IssuedToken, KeyAccess, Login, MAX_AUTH_BYTES, User,
    UserPassword,
};
pub use check::ReadOnlyTxn;
pub(crate) use doubts::Doubts;
pub use format::{AUTH_FORMAT, FormatRaise, LATEST_FORMAT, MOVE_FORMAT};
pub use leases::Lease;
pub use members::{ConfiguredMember, MemberEntry};
pub(crate) use metadata::stored_history;
pub use metadata::{CheckpointDelta, OpenStateError, RestoredState, decode_snapshot_metadata};
pub use operation::{Command, MemberAttributes, NotAnOperation, Operation, ProposalId};
pub use operation_counts::OperationCounts;
pub use pairs::UnreadPairs;
pub use perform::ApplyContext;
use quorate_io::proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseGrantResponse,
    LeaseRevokeResponse, PutResponse, ResponseHeader, TxnResponse,
};
pub use quota::NO_QUOTA;
pub use read::{Answer, RangeChunk, ReadCost, ReadRequest};
pub use response_budget::ResponseBudget;
pub use response_encoder::ResponseEncoder;
pub use state::{EntryId, State};
pub use work::WorkLimit;

use crate::api_error::ApiError;
use crate::mvcc::{ReadError, RecordList, StoreError};

/// The result of an applied operation. The headers contain only the revision; the API fills in the
/// rest.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationResponse {
    /// The response to a put.
    Put(PutResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a deletion or a transaction, and the pairs that it lacks.
    Large(Box<OperationResponse>, Box<UnreadPairs>),
    /// The response to a compaction.
    Compact(CompactionResponse),
    /// The response to the grant of a lease.
    LeaseGrant(LeaseGrantResponse),
    /// The response to the revocation of a lease.
    LeaseRevoke(LeaseRevokeResponse),
    /// The response to an alarm request.
    Alarm(AlarmResponse),
    /// A member has published its attributes. No client waits for a response.
    Published,
    /// Users or roles have changed, or authentication was enabled or disabled.
    AuthChanged,
    /// A simple token is valid from now on.
    TokenIssued(IssuedToken),
    /// [`State::moves`] has changed.
    Moved {
        /// Whether there are revisions of which watches were not told.
        has_gap: bool,
        /// Whether leases expire again, so that each needs its full TTL.
        resumes_leases: bool,
    },
    /// The operation has succeeded, and there is nothing to report.
    Done,
}

impl OperationResponse {
    /// Separates a large response from the pairs that it lacks.
    pub fn into_answer(self) -> Answer<OperationResponse> {
        match self {
            OperationResponse::Large(response, unread) => (*response, Some(unread)),
            response => (response, None),
        }
    }
}

/// The outcome of applying one log entry.
#[derive(Clone, Debug)]
pub struct AppliedOperation {
    /// The ID by which the proposing member finds the call that waits for this result.
    pub proposal_id: ProposalId,
    /// The answer to the client. After an error other than [`ApiError::WriteResponseTooLarge`],
    /// nothing has changed.
    pub result: Result<OperationResponse, ApiError>,
    /// The changed keys, all at one revision, in the order of the changes. Empty if there are none.
    pub changes: RecordList,
    /// The lease that was granted or revoked.
    pub lease_change: Option<LeaseChange>,
}

/// The grant or the end of a lease. It is reported to the lessor, which counts down the leases on
/// the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted {
        /// Its ID.
        id: i64,
        /// Its time to live without renewal, in seconds.
        ttl: i64,
    },
    /// The lease was revoked, and its keys are deleted.
    Revoked {
        /// Its ID.
        id: i64,
    },
}

/// Why an entry could not be applied. The member has to stop, because its state would otherwise
/// differ from that of the other members.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The entry cannot be decoded: the log is damaged, or a later version wrote the entry.
    #[error("log entry {index} cannot be applied")]
    Undecodable {
        /// Its index.
        index: u64,
        /// What is wrong with it.
        source: NotAnOperation,
    },
    /// The store failed while the entry was applied. The entry has changed nothing.
    #[error("the store failed at log entry {index}")]
    Store {
        /// The entry's index.
        index: u64,
        /// How it failed.
        source: StoreError,
    },
    /// The entry is more work than [`State::apply_within`] may do. It has changed nothing, and the
    /// member need not stop.
    #[error("the entry is too much work")]
    OverLimit,
    /// The entry does not follow the last one that was applied. This is a bug of the caller.
    #[error("log entry {index} does not follow entry {applied}, the last that was applied")]
    OutOfOrder {
        /// The index of the entry.
        index: u64,
        /// The index of the last entry applied.
        applied: u64,
    },
}

/// Why an operation was not applied: an error for the client, or a failure that stops the member.
#[derive(Debug)]
enum OperationError {
    ApiError(ApiError),
    Store(StoreError),
}

impl OperationError {
    /// The error with which a read is answered. The checkpoint reports its failure itself.
    fn into_api_error(self) -> ApiError {
        match self {
            OperationError::ApiError(error) => error,
            OperationError::Store(error) => error.into(),
        }
    }
}

impl From<ApiError> for OperationError {
    fn from(error: ApiError) -> Self {
        OperationError::ApiError(error)
    }
}

impl From<StoreError> for OperationError {
    fn from(error: StoreError) -> Self {
        OperationError::Store(error)
    }
}

impl From<ReadError> for OperationError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Compacted => OperationError::ApiError(ApiError::Compacted),
            ReadError::Future => OperationError::ApiError(ApiError::FutureRevision),
            ReadError::Store(error) => OperationError::Store(error),
        }
    }
}

/// A response header with only the revision set.
#[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
fn revision_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> ApiError {
        match error {
            StoreError::ReadTooSlow => ApiError::ReadTooSlow,
            _ => ApiError::StorageFailed,
        }
    }
}
