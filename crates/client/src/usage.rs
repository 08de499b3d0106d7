//! Asks Quorate's engine what fills a member, and who loads it.

use quorate_io::proto::quoratepb::usage_client::UsageClient;
use quorate_io::proto::quoratepb::{ClientUsage, ClientUsageRequest, KeyUsage, KeyUsageRequest};

use super::{Client, ClientError};

/// The largest answer that is accepted. Its rows have whole keys, which can be as long as a request.
const MAX_KEY_USAGE_BYTES: usize = 128 << 20;

impl Client {
    /// Has a member sum its keys into prefixes.
    ///
    /// # Errors
    ///
    /// [`super::Refusal::Unsupported`] from an upstream etcd, or any other [`ClientError`].
    pub async fn key_usage(
        &self,
        endpoint: &str,
        request: KeyUsageRequest,
    ) -> Result<KeyUsage, ClientError> {
        let send = |channel| async {
            UsageClient::new(channel)
                .max_decoding_message_size(MAX_KEY_USAGE_BYTES)
                .keys(request)
                .await
        };
        self.call("usage by prefix", endpoint, send).await
    }

    /// Reads the counters of a member's clients.
    ///
    /// # Errors
    ///
    /// As [`Client::key_usage`].
    pub async fn client_usage(&self, endpoint: &str) -> Result<ClientUsage, ClientError> {
        let send =
            |channel| async { UsageClient::new(channel).clients(ClientUsageRequest {}).await };
        self.call("usage by client", endpoint, send).await
    }
}
