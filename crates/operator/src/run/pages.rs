//! The HTTP pages of the operator: `/metrics`, `/healthz` and `/readyz`.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use quorate_io::clock::Clock;
use quorate_reconcile::metrics::Metrics;
use quorate_reconcile::metrics_page::{METRICS_PATH, metrics_response};
use tokio::net::TcpListener;

use super::lease_health::LeaseHealth;

/// Serves the pages until it is dropped.
pub(super) async fn serve_pages(listener: TcpListener, metrics: Arc<Metrics>, lease: LeaseHealth) {
    // An operator that waits for the Lease is ready as well, because it may have to take over at any moment.
    let readiness = move || {
        std::future::ready(if lease.is_ready(Clock.steady_now()) {
            (StatusCode::OK, "ok")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "the calls for the Lease fail")
        })
    };
    let text = move || {
        let metrics = Arc::clone(&metrics);
        async move { metrics_response(&metrics) }
    };

    let pages = Router::new()
        .route(METRICS_PATH, get(text))
        .route("/healthz", get(async || "ok"))
        .route("/readyz", get(readiness));
    if let Err(error) = axum::serve(listener, pages).await {
        tracing::error!(%error, "the pages are served no more");
    }
}
