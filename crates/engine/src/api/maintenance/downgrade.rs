//! `Downgrade`. The calls have etcd's checks, and their result is replicated and shown by `Status`.
//! No data is converted, because no etcd can open this engine's data directory. The reported storage
//! version, for which etcd's procedure waits, therefore stays the same.
//!
//! Source: etcd's `etcdserver/version`.

use std::sync::Arc;

use quorate_io::proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_io::proto::etcdserverpb::{DowngradeInfo, DowngradeRequest, DowngradeResponse};

use crate::api::replica_access::Api;
use crate::api_error::ApiError;
use crate::apply::{AUTH_FORMAT, Caller, Operation};
use crate::replica::Replica;

impl<R: Replica> Api<R> {
    pub(super) async fn downgrade(
        self: &Arc<Self>,
        caller: Option<&Caller>,
        request: DowngradeRequest,
    ) -> Result<DowngradeResponse, ApiError> {
        let action = DowngradeAction::try_from(request.action);
        let action = action.map_err(|_| ApiError::UnknownMethod)?;
        let (major, minor) = parse_version(crate::api::CLUSTER_VERSION)?;
        if action != DowngradeAction::Cancel
            && parse_version(&request.version)? != (major, minor - 1)
        {
            return Err(ApiError::InvalidDowngradeTarget);
        }

        self.read_barrier().await?;
        match (action, self.replica().read(|state| state.downgrade().enabled)) {
            // etcd has an error for cancelling without a downgrade, but only logs it.
            (DowngradeAction::Validate | DowngradeAction::Cancel, false) => {}
            (DowngradeAction::Cancel, true) => {
                self.propose(caller, Operation::Downgrade(DowngradeInfo::default())).await?;
            }
            (_, true) => return Err(ApiError::DowngradeInProgress),
            (DowngradeAction::Enable, false) => {
                let target_version = format!("{major}.{}.0", minor - 1);
                let info = DowngradeInfo { enabled: true, target_version };
                self.replica().require_format(AUTH_FORMAT).await?;
                self.propose(caller, Operation::Downgrade(info)).await?;
                tracing::warn!(
                    "a downgrade was enabled, but no etcd can open this data directory; to move to \
                     etcd, save a snapshot and restore it with etcdutl"
                );
            }
        }

        let version = format!("{major}.{minor}");
        Ok(DowngradeResponse { header: Some(self.current_header()), version })
    }
}

/// The first two numbers of a version such as `3.6`, `3.6.4` or `3.6.0-rc.1`.
fn parse_version(text: &str) -> Result<(u64, u64), ApiError> {
    let numbers = text.split(['-', '+']).next().unwrap_or_default().splitn(3, '.');
    match numbers.map(str::parse).collect::<Result<Vec<u64>, _>>().as_deref() {
        Ok(&[major, minor, ..]) => Ok((major, minor)),
        _ => Err(ApiError::WrongDowngradeFormat),
    }
}
