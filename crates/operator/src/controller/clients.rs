//! The operator's clients for the API server, with their timeouts.

use std::time::Duration;

/// How long the API server may take to answer a call.
const API_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The API server ends each watch after 290 s. kube notices a stream that stays silent for longer, but
/// would wait for ever for a list, or for the beginning of a watch.
const WATCH_READ_TIMEOUT: Duration = Duration::from_secs(310);

/// The two clients for the API server.
#[derive(Clone)]
pub(crate) struct KubeClients {
    /// For calls, which have a timeout.
    pub(crate) kube: kube::Client,
    /// For watches, which stay open.
    pub(crate) watch_client: kube::Client,
}

impl KubeClients {
    /// Makes both clients, and does not call the API server yet.
    pub(crate) fn new(config: kube::Config) -> Result<KubeClients, kube::Error> {
        let mut watch_config = config.clone();
        watch_config.read_timeout = Some(WATCH_READ_TIMEOUT);
        // The watches retry by themselves, and have to see each error.
        watch_config.default_retry = false;
        let watch_client = kube::Client::try_from(watch_config)?;

        // A watch waits for minutes, but a call that hangs would delay all turns of its cluster.
        let mut call_config = config;
        call_config.read_timeout = Some(API_CALL_TIMEOUT);
        // Otherwise the time that a pooled connection was idle counts against its next call.
        call_config.reset_reader_on_write = true;
        // After a refusal, such as an eviction that the budget forbids, the next turn plans again. The
        // same call is not repeated.
        call_config.default_retry = false;
        let kube = kube::Client::try_from(call_config)?;

        Ok(KubeClients { kube, watch_client })
    }
}
