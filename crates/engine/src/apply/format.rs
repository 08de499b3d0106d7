//! The data format of a cluster, which says what its log entries and its state may contain.
//!
//! A cluster keeps its format until a request needs a later one, so that an upgrade can be taken
//! back until then. A release that does not know the new format cannot apply the entry that raises
//! it, and refuses every later checkpoint and snapshot. It therefore never serves a later state.

use prost::Message;

use super::State;
use crate::api_error::ApiError;

/// The format of a new cluster.
pub(super) const FIRST_FORMAT: u32 = 1;
/// Adds users, roles, tokens, the caller of a log entry, and the downgrade flag.
pub const AUTH_FORMAT: u32 = 2;
/// Adds standbys and the hand-over.
pub const MOVE_FORMAT: u32 = 3;
/// The latest format that this release knows.
pub const LATEST_FORMAT: u32 = MOVE_FORMAT;

/// The operation that raises the format.
#[derive(Clone, PartialEq, Message)]
pub struct FormatRaise {
    /// The new format.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// The IDs of the members that have reported that they know it.
    #[prost(uint64, repeated, tag = "2")]
    pub confirmed_by: Vec<u64>,
}

impl State {
    /// The data format of the cluster.
    pub fn format(&self) -> u32 {
        self.format
    }

    pub(super) fn raise_format(&mut self, raise: &FormatRaise) -> Result<(), ApiError> {
        if raise.format > self.format {
            // A member may have been added since the others were asked.
            if self.members().any(|it| !raise.confirmed_by.contains(&it.id.0)) {
                return Err(ApiError::FormatUnconfirmed);
            }
            self.format = raise.format;
            self.dirty.auth = true;
        }
        Ok(())
    }
}
