//! Answers a request for the metrics of a reconciler, on whichever port it serves them.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode};
use quorate_node::state_page::build_response;
use quorate_reconcile::metrics::Metrics;

pub(crate) const METRICS_PATH: &str = "/metrics";

pub(crate) fn metrics_response(metrics: &Metrics) -> Response<Full<Bytes>> {
    match metrics.text() {
        Ok(text) => build_response(StatusCode::OK, prometheus::TEXT_FORMAT, text),
        Err(error) => {
            build_response(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string())
        }
    }
}
