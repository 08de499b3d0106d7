//! The settings of the API, most of them limits, with etcd's defaults.

use std::sync::Arc;
use std::time::Duration;

use super::auth::AuthOptions;
use super::server::gate::Mover;

/// Limits and timeouts of the API.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// The settings for authentication.
    pub auth: AuthOptions,
    /// `--max-request-bytes`: the largest operation that is proposed, in bytes.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`: the most operations in a transaction.
    pub max_txn_ops: usize,
    /// `--max-concurrent-streams`: the most concurrent calls on one connection.
    pub max_concurrent_streams: u32,
    /// The most connections on all listeners together. Further ones wait in the kernel's queue.
    /// This has to be below the limit of open files.
    pub max_connections: usize,
    /// `--heartbeat-interval`. The shortest TTL of a lease is a multiple of it.
    pub heartbeat_interval: Duration,
    /// `--election-timeout`. The timeout of requests depends on it.
    pub election_timeout: Duration,
    /// `--warning-unary-request-duration`: a warning is logged for a request that takes longer.
    pub slow_request_threshold: Duration,
    /// `--warning-apply-duration`: a read of the store that takes longer is logged and counted.
    pub slow_read_threshold: Duration,
    /// `--metrics=extensive`: whether calls that are slow by design are timed, too.
    pub times_all_calls: bool,
    /// How long a client may take to send the first bytes of a connection, which show its protocol,
    /// and the header of its first HTTP/1 request. Near the limit of connections, it is also the
    /// time after which an idle HTTP/1 connection may be closed.
    pub header_timeout: Duration,
    /// `--grpc-keepalive-interval`: an HTTP/2 client that has sent nothing for this time is pinged;
    /// `None` for never.
    pub keepalive_interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`: the connection is closed if a ping is not answered within this
    /// time.
    pub keepalive_timeout: Duration,
    /// How long calls may continue after the server was told to stop.
    pub shutdown_grace: Duration,
    /// `--enable-grpc-gateway`: whether the API is also served as JSON below `/v3/`.
    pub serves_gateway: bool,
    /// The memory that the process may use, in bytes. Responses and pending writes get shares of it.
    pub memory_limit: usize,
    /// The number of processor cores that the process may use.
    pub cores: usize,
    /// The runtime for client connections; `None` for the one that accepts them.
    pub client_runtime: Option<tokio::runtime::Handle>,
    /// What moves the cluster; `None` if all connections are served.
    pub mover: Option<Arc<dyn Mover>>,
}

impl Default for ApiOptions {
    fn default() -> ApiOptions {
        ApiOptions {
            auth: AuthOptions::default(),
            max_request_bytes: 3 << 19, // 1.5 MiB
            max_txn_ops: 128,
            max_concurrent_streams: u32::MAX,
            max_connections: 10_000,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            slow_request_threshold: Duration::from_millis(300),
            slow_read_threshold: Duration::from_millis(100),
            times_all_calls: false,
            header_timeout: Duration::from_secs(10),
            keepalive_interval: Some(Duration::from_secs(2 * 60 * 60)),
            keepalive_timeout: Duration::from_secs(20),
            shutdown_grace: Duration::from_millis(500),
            serves_gateway: true,
            memory_limit: 2 << 30,
            cores: 2,
            client_runtime: None,
            mover: None,
        }
    }
}

impl ApiOptions {
    /// The memory for large responses.
    pub fn response_bytes(&self) -> usize {
        self.memory_limit / 4
    }

    /// The largest message that a client may send, in bytes: the largest request, and 512 KiB for
    /// gRPC's overhead (etcd's `config.MaxRequestBytesWithOverhead`).
    pub(super) fn max_message_bytes(&self) -> usize {
        self.max_request_bytes.saturating_add(512 << 10)
    }

    /// How long a request may take: 5 s for disk and queues, and two election timeouts, because the
    /// first election after the loss of a leader may fail (etcd's `config.ReqTimeout`).
    pub(super) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The shortest TTL of a lease in seconds: one and a half election timeouts, counted in whole
    /// heartbeat intervals and rounded up to whole seconds (etcd's `NewServer`: `minTTL`).
    pub fn min_lease_ttl(&self) -> i64 {
        let heartbeat = self.heartbeat_interval.as_millis().max(1);
        let ticks = self.election_timeout.as_millis() / heartbeat;
        let millis = 3 * ticks / 2 * heartbeat;
        i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_lease_ttl_is_etcds_for_all_timeouts() {
        for (heartbeat, election, ttl) in
            [(100, 1000, 2), (10, 100, 1), (100, 5000, 8), (500, 2500, 4), (300, 1000, 2)]
        {
            let options = ApiOptions {
                heartbeat_interval: Duration::from_millis(heartbeat),
                election_timeout: Duration::from_millis(election),
                ..ApiOptions::default()
            };
            assert_eq!(options.min_lease_ttl(), ttl, "{heartbeat} {election}");
        }
        assert_eq!(ApiOptions::default().request_timeout(), Duration::from_secs(7));
    }
}
