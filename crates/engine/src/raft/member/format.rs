//! Raises the data format of the cluster once every member has reported that it knows the new one.
//!
//! The members are asked at that moment. A version that they had published earlier would not do,
//! because it would stay in the state when an upgrade is taken back.

use futures_util::future::join_all;
use quorate_types::MemberId;

use crate::api_error::ApiError;
use crate::apply::{FormatRaise, Operation};
use crate::raft::adapter::codec::Decoder;
use crate::raft::member::methods;
use crate::raft::node::NodeInner;

impl NodeInner {
    /// Implements [`Replica::require_format`](crate::replica::Replica::require_format).
    pub(crate) async fn require_format(&self, format: u32) -> Result<(), ApiError> {
        if self.shared.applied_state.read().state.format() >= format {
            return Ok(());
        }
        self.read_barrier().await?;
        let members: Vec<_> =
            self.shared.applied_state.read().state.members().map(|it| it.id).collect();
        let answers = join_all(members.iter().map(|id| self.confirm_format(*id, format))).await;
        for (member, answer) in members.iter().zip(answers) {
            answer.inspect_err(|error| tracing::warn!(%member, "{error}"))?;
        }
        let confirmed_by = members.iter().map(|it| it.0).collect();
        self.propose(&Operation::RaiseFormat(FormatRaise { format, confirmed_by })).await?;
        tracing::info!(format, "raised the data format; releases without it cannot be members");
        Ok(())
    }

    async fn confirm_format(&self, id: MemberId, format: u32) -> Result<(), ApiError> {
        if id == self.own_id() {
            return Ok(());
        }
        let peer = self.network.peer(id, self.member_info(id).as_ref());
        let peer = peer.ok_or(ApiError::FormatUnconfirmed)?;
        peer.retry_now();
        match peer.call(methods::LATEST_FORMAT, b"", 2 * self.options.election_timeout).await {
            Ok(answer) if Decoder(answer.clone()).u32().is_ok_and(|it| it >= format) => Ok(()),
            Ok(_) => Err(ApiError::FormerRelease),
            Err(_) => Err(ApiError::FormatUnconfirmed),
        }
    }
}
