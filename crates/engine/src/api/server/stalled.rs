//! Sends clients away while the member's disk is stalled.
//!
//! An error is not enough for that. etcd's clientv3 takes turns among all endpoints to which it has
//! a connection, whatever they answer, and does not repeat a write. So all connections are closed
//! when a stall begins. A new HTTP/2 connection is closed before the server has sent its settings,
//! which gRPC takes for a failure to connect.
//!
//! Quorate's own clients and HTTP/1, which health checks and scrapes use, can still connect. They
//! get the member's status, and [`ApiError::DiskStalled`](crate::api_error::ApiError::DiskStalled)
//! for the rest.

use futures_util::future::pending;
use tokio::sync::watch;

use crate::replica::RaftStatus;

/// Tells whether the member is stalled.
#[derive(Clone, Debug)]
pub(in crate::api) struct StallSignal(pub(in crate::api) watch::Receiver<RaftStatus>);

impl StallSignal {
    /// The signal for a port that stalls do not concern.
    pub(in crate::api) fn never() -> StallSignal {
        let (_, status) = watch::channel(RaftStatus::default());
        StallSignal(status)
    }

    pub(in crate::api) fn is_stalled(&self) -> bool {
        self.0.borrow().is_disk_stalled
    }

    /// Returns once the member is stalled, or is not.
    pub(in crate::api) async fn wait_for(&mut self, is_stalled: bool) {
        if self.0.wait_for(|status| status.is_disk_stalled == is_stalled).await.is_err() {
            pending::<()>().await;
        }
    }

    /// Returns when the next stall begins.
    pub(in crate::api) async fn next_stall(mut self) {
        self.wait_for(false).await;
        self.wait_for(true).await;
    }
}
