//! Answers a request for the metrics of a reconciler, on whichever port it serves them.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

use crate::metrics::Metrics;

/// The HTTP path under which a reconciler serves its metrics.
pub const METRICS_PATH: &str = "/metrics";

/// The metrics in the text format of Prometheus, or the status 500 if they cannot be encoded.
pub fn metrics_response(metrics: &Metrics) -> Response<Full<Bytes>> {
    let (status, content_type, body) = match metrics.text() {
        Ok(text) => (StatusCode::OK, prometheus::TEXT_FORMAT, text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
    };

    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
