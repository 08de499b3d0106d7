//! The tasks that open and run the connections to a peer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

use super::{ConnectResult, PeerTarget};
use crate::transport::Lane;
use crate::transport::client_connection::{self, Connection, ConnectionTask};
use crate::transport::error::ConnectionError;

/// Makes one attempt to connect, after `wait`. It has only a weak reference to the target
/// meanwhile, so that a removed peer can be dropped.
pub(super) async fn run_connect_attempt(
    target: Weak<PeerTarget>,
    lane: Lane,
    attempt_number: u64,
    wait: Duration,
    result_sender: watch::Sender<Option<ConnectResult>>,
) {
    if !wait.is_zero() {
        tokio::time::sleep(wait).await;
    }
    let Some(dial) = target.upgrade().map(|it| it.dial(lane)) else { return };
    let dial_result = dial.await;
    let Some(target) = target.upgrade() else { return };
    if let Some(result) = target.finish_attempt(lane, attempt_number, dial_result) {
        result_sender.send_replace(Some(result));
    }
}

/// Runs a connection until it ends.
pub(super) async fn run_connection(
    target: Weak<PeerTarget>,
    lane: Lane,
    connection: Arc<Connection>,
    task: ConnectionTask,
) {
    let activity = Arc::clone(&task.activity);
    let connected = activity.add_connection(task.clock.monotonic());
    let error = client_connection::run(&connection, task).await;
    drop(connected);
    tracing::debug!(member = %connection.peer.member, lane = lane.name(), %error, "disconnected");
    if let Some(target) = target.upgrade() {
        if let ConnectionError::Refused(refusal) = &error {
            target.report_refusal(refusal);
        }
        target.on_connection_end(lane, &connection);
    }
    activity.traffic.add_failed_sends(connection.unanswered_calls());
    connection.close(error);
}
