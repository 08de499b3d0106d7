//! The calls that a standby makes to its source, and those by which a person moves a cluster.

use futures_util::future::try_join_all;
use quorate_cluster::moves::{MoveAnswer, MoveRequest};
use quorate_io::proto::etcdserverpb as pb;
use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::quoratepb::Json;
use quorate_io::proto::quoratepb::move_client::MoveClient;

use super::{Client, ClientError, Refusal};

/// Room for the IDs of five million leases.
const MAX_LEASE_LIST_BYTES: usize = 64 << 20;

/// With this many, a history of a billion revisions is searched in eight round trips.
const PROBES_PER_ROUND: i64 = 16;

impl Client {
    /// Asks the leader for a promotion or a hand-over.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`]. After an ambiguous one, the status shows whether it was done.
    pub async fn request_move(
        &self,
        endpoint: &str,
        request: MoveRequest,
    ) -> Result<MoveAnswer, ClientError> {
        const CALL_NAME: &str = "move";
        let invalid = |it: serde_json::Error| ClientError::BadAnswer {
            call: CALL_NAME,
            endpoint: endpoint.to_owned(),
            what: it.to_string(),
        };
        let request = Json { text: serde_json::to_vec(&request).map_err(invalid)?.into() };
        let send = |channel| async { MoveClient::new(channel).request(request).await };
        serde_json::from_slice(&self.call(CALL_NAME, endpoint, send).await?.text).map_err(invalid)
    }

    /// The IDs of the leases that a member has applied.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn lease_ids(&self, endpoint: &str) -> Result<Vec<i64>, ClientError> {
        let send = |channel| async {
            LeaseClient::new(channel)
                .max_decoding_message_size(MAX_LEASE_LIST_BYTES)
                .lease_leases(pb::LeaseLeasesRequest {})
                .await
        };
        Ok(self
            .call("list of leases", endpoint, send)
            .await?
            .leases
            .iter()
            .map(|it| it.id)
            .collect())
    }

    /// Whether a revision can no longer be read.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn is_compacted(&self, endpoint: &str, revision: i64) -> Result<bool, ClientError> {
        let request =
            pb::RangeRequest { key: vec![0].into(), revision, ..pb::RangeRequest::default() };
        match self.range("get", endpoint, request).await {
            Err(error) if error.refusal() == Some(Refusal::Compacted) => Ok(true),
            answer => answer.map(|_| false),
        }
    }

    /// The first revision from `low` on that is not compacted, but at most `high`. No call returns the
    /// compacted revision cheaply, so it is searched for, which takes one call if it is `low`.
    /// Otherwise several revisions are tried at once, so that a distant member needs few round trips.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn first_readable(
        &self,
        endpoint: &str,
        mut low: i64,
        mut high: i64,
    ) -> Result<i64, ClientError> {
        let mut probes = vec![low];
        while low < high {
            let answers = try_join_all(probes.iter().map(|it| self.is_compacted(endpoint, *it)));
            for (is_compacted, probe) in answers.await?.into_iter().zip(&probes) {
                if is_compacted {
                    low = low.max(probe + 1);
                } else {
                    high = high.min(*probe);
                }
            }
            let step = ((high - low) / PROBES_PER_ROUND).max(1);
            let spread = (0..PROBES_PER_ROUND).map(|it| low + step / 2 + it * step);
            probes = spread.filter(|it| *it < high).collect();
        }
        Ok(low)
    }
}
