//! Shows that a node still waits for other nodes, by log lines at growing intervals and by health
//! pages.

use std::convert::Infallible;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode};
use quorate_cluster::render::NodeConfig;
use quorate_io::clock::{Clock, Moment};
use quorate_io::tls::{Listener, Tls};
use tokio::task::JoinSet;

use super::listen_urls;
use super::state_page::{self, build_response};

/// Limits how often the log says that the node still waits: first after 1 s, because most waits are
/// shorter, then after 10 s more, and then with pauses that double up to 60 s.
#[derive(Debug)]
pub(super) struct WaitReminder {
    next: Moment,
    delay: Duration,
}

impl WaitReminder {
    const FIRST_DELAY: Duration = Duration::from_secs(1);
    const SECOND_DELAY: Duration = Duration::from_secs(10);
    const MAX_DELAY: Duration = Duration::from_secs(60);

    /// A reminder that begins to count the time now.
    pub(super) fn new() -> WaitReminder {
        WaitReminder { next: Clock.monotonic().plus(Self::FIRST_DELAY), delay: Self::SECOND_DELAY }
    }

    /// Whether the node should log now that it still waits. If so, the next log line is scheduled.
    pub(super) fn is_due(&mut self) -> bool {
        let now = Clock.monotonic();
        if now < self.next {
            return false;
        }
        self.next = now.plus(self.delay);
        self.delay = (2 * self.delay).min(Self::MAX_DELAY);
        true
    }
}

/// Why a node of a new cluster does not serve yet.
pub(super) const WAITS_FOR_MEMBERS: &str =
    "the node waits for the other initial members; its log says for which";

/// Health pages on the client port and the metrics ports, until the engine takes these ports over.
/// A node of a new cluster may wait for hours until the other nodes are started, and a liveness
/// probe of `/livez` has to succeed meanwhile.
#[derive(Debug, Default)]
pub(super) struct HealthPages(JoinSet<Infallible>);

impl HealthPages {
    /// Opens the pages on all ports that are free. `tls` is for those with `https://` URLs.
    /// `reason` says why the node does not serve yet.
    pub(super) fn open(config: &NodeConfig, tls: &Tls, reason: &'static str) -> HealthPages {
        let mut pages = JoinSet::new();
        for url in listen_urls::one_per_port(&listen_urls::client_and_metrics_urls(config)) {
            let Ok(address) = listen_urls::socket_address(&url) else { continue };
            match state_page::listen(address) {
                Ok(socket) => {
                    let listener = Listener { socket, tls: listen_urls::tls_for(&url, tls) };
                    pages.spawn(state_page::serve_pages(listener, move |request| async move {
                        answer_health_check(&request, reason)
                    }));
                }
                Err(error) => tracing::warn!(%error, "no health page while the node waits"),
            }
        }
        HealthPages(pages)
    }

    /// Closes the pages, and returns once their ports are free.
    pub(super) async fn close(mut self) {
        self.0.shutdown().await;
    }
}

/// Answers as a running etcd does that does not serve clients yet.
fn answer_health_check(request: &Request<Incoming>, reason: &str) -> Response<Full<Bytes>> {
    let (status, kind, text) = match request.uri().path() {
        "/livez" => (StatusCode::OK, "text/plain", "ok\n".to_owned()),
        "/health" => {
            let body = serde_json::json!({ "health": "false", "reason": reason });
            (StatusCode::SERVICE_UNAVAILABLE, "application/json", body.to_string())
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{reason}\n")),
    };
    build_response(status, kind, text)
}
