//! One member of the raft group: log replication, elections and membership changes on top of
//! openraft.
//!
//! ```text
//!   API services                                      other members
//!        │ Replica                                          │ peer calls
//!        v                                                  v
//!   member/: proposals, read barriers, membership changes, elections, leases
//!        │
//!        v
//!     openraft ── adapter/log_storage ──> engine/log
//!        │  └──── adapter/network ──────> engine/transport ──> other members
//!        v
//!   adapter/state_machine ──> applier ──> results, watchers, lease expiry
//!                                │
//!                                └──> snapshot/checkpointer ──> engine/checkpoint
//!                                                          └──> purge of the log
//! ```
//!
//! Guarantees:
//!
//! - When a proposal is acknowledged, a quorum has it on disk, and this member has applied it.
//! - A read after [`Replica::read_barrier`](crate::replica::Replica::read_barrier) sees
//!   every write that any member had applied before. This does not depend on clocks: a quorum
//!   confirms that the leader is still the leader.
//! - Heartbeats, votes and renewals of leases wait neither for an entry that is being applied nor
//!   for a read of a value. A renewal waits only for entries that may concern its lease: its grant,
//!   its revocation, and on a new leader those of earlier terms.
//! - The checkpoint never contains an entry that the member's own log does not have on disk. The
//!   log is purged only up to where the checkpoint was durable at the previous purge.
//! - If a follower has lost entries that it had acknowledged, the leader does not simply send them
//!   again, because the acknowledgement may have counted for a commit. The follower stops and
//!   reports damaged data.
//! - Every new member starts as a learner, even if it was added as a voter.
//! - A member that was removed cannot connect to the others, and they tell it the reason. The same
//!   holds for a member whose data was emptied, or replaced by an older copy. If no leader contacts
//!   a learner, it connects to the others to learn whether there is such a reason.
//!
//! Only this module uses openraft. It does not depend on the API for clients.

mod adapter;
mod applied_state;
mod applier;
mod config;
mod exit;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod member;
mod metrics;
mod node;
mod pending_proposals;
mod recover;
mod restore;
mod salvage;
mod snapshot;
mod start;
mod state_lock;
mod stopped_member;
mod store_hash;

pub use config::{FoundingMember, InvalidTimings, RaftConfig, RaftOptions};
pub use exit::RaftExit;
pub use node::{RaftNode, UnknownCaller};
pub use recover::copy_for_new_cluster;
pub use restore::{OpenedRestore, RestoredData};
pub use salvage::{AffectedKey, KeyLoss, Salvage, salvage};
pub use start::{StartError, start};
pub use stopped_member::{stored_peer_urls, stored_revision, stored_state};
pub use store_hash::{HashAnswer, HashPage, HashRequest};

pub use crate::watch::ChangeListener;
