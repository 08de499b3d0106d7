//! Calls that show whether members can commit, and that change no key and no revision.

use quorate_io::proto::etcdserverpb as pb;
use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::request_op::Request;

use super::metrics_text::find_metric;
use super::public_pages::LOG_SYNCS_METRIC;
use super::{Client, ClientError};

/// The key of a put that is never carried out.
const UNWRITTEN_KEY: &[u8] = b"quorate-test-write";

impl Client {
    /// Commits a log entry that has no effect, and returns an index that is at least that entry's.
    ///
    /// The entry disarms an alarm of the type `NONE`, which is never active. Unlike a write, it is
    /// accepted during an alarm and by a standby, and unlike a list of the alarms, it goes through the
    /// log of both engines.
    ///
    /// # Errors
    ///
    /// [`ClientError::NoEndpoint`]. The entry may have been committed all the same, which does no harm.
    pub async fn commit_no_op(&self, endpoints: &[String]) -> Result<u64, ClientError> {
        const CALL_NAME: &str = "entry without effect";
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: 0,
            alarm: pb::AlarmType::None.into(),
        };
        let commit = |endpoint| async move {
            let send =
                |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
            self.call(CALL_NAME, endpoint, send).await?;
            // etcd answers before it raises its applied index, but after it has raised the committed one.
            self.status(endpoint).await.map(|it| it.raft_index.max(it.applied_index))
        };
        Ok(self.first_success(CALL_NAME, endpoints, commit).await?.1)
    }

    /// Has one member check, commit and apply a put with a value of this size, without carrying it out.
    /// The put is in the branch of a transaction that is not taken.
    ///
    /// # Errors
    ///
    /// Those that the put itself would get. If it would exceed the quota, that raises `NOSPACE`.
    pub async fn test_write(&self, endpoint: &str, value_bytes: usize) -> Result<(), ClientError> {
        let put = pb::PutRequest {
            key: UNWRITTEN_KEY.into(),
            value: vec![0; value_bytes].into(),
            ..pb::PutRequest::default()
        };
        let failure = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
        let request = pb::TxnRequest { failure, ..pb::TxnRequest::default() };
        let send = |channel| async move { KvClient::new(channel).txn(request).await };
        self.call("test write", endpoint, send).await.map(drop)
    }

    /// How many fsyncs of its log a member has completed. `None` if it does not tell, because its
    /// client port serves no metrics, or because it is an etcd that runs without fsync.
    ///
    /// # Errors
    ///
    /// [`ClientError::Timeout`].
    pub async fn log_sync_count(&self, endpoint: &str) -> Result<Option<u64>, ClientError> {
        let Some(page) = self.read_metrics_if_served(endpoint).await? else { return Ok(None) };

        // The embedded engine has made no fsync yet if nothing was written since its start.
        let is_embedded = String::from_utf8_lossy(&page.body).contains("\nquorate_");
        Ok(find_metric(&page, LOG_SYNCS_METRIC).filter(|count| *count > 0 || is_embedded))
    }
}

impl ClientError {
    /// The member's message, if it has refused a request for its size or its number of operations.
    pub fn exceeded_limit(&self) -> Option<&str> {
        match self {
            ClientError::Other { message, .. } => Some(message.as_str()).filter(|it| {
                it.ends_with("request is too large")
                    || it.ends_with("too many operations in txn request")
            }),
            ClientError::NoEndpoint { source, .. } => source.as_ref()?.exceeded_limit(),
            _ => None,
        }
    }
}
