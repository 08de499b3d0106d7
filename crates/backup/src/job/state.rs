//! The state page of the job, and the same as metrics.

use std::sync::Arc;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use prometheus::{IntGauge, Registry, TextEncoder};
use quorate_cluster::Timestamp;
use tokio::net::TcpListener;

use super::Job;
use crate::JobState;

fn metrics(state: &JobState) -> prometheus::Result<String> {
    let registry = Registry::new();
    let add = |name: &str, help: &str, value: i64| {
        let gauge = IntGauge::new(format!("quorate_backup_{name}"), help)?;
        gauge.set(value);
        registry.register(Box::new(gauge))
    };
    let add_time = |name: &str, help: &str, time: Option<Timestamp>| {
        let seconds = time.map_or(0, |it| (it.0 / 1000).cast_signed());
        add(&format!("{name}_timestamp_seconds"), help, seconds)
    };
    let (full, drill) = (state.last_full, state.last_drill.as_ref());
    let passed = drill.is_some_and(|it| it.failure().is_none() && it.proven_restore().is_some());
    let bytes = full.map_or(0, |it| it.bytes.cast_signed());
    add("ready", "Whether the backups are up to date, without a problem.", state.ready.into())?;
    add("warning", "Whether the job has a warning.", (!state.warnings.is_empty()).into())?;
    add("restorable_revision", "The last restorable revision.", state.restorable_revision)?;
    add("last_full_bytes", "The stored size of the last full backup.", bytes)?;
    add("last_drill_passed", "Whether the last drill has passed.", passed.into())?;
    add_time("restorable", "Until when all writes can be restored.", state.restorable_until)?;
    add_time("last_full", "When the last full backup was taken.", full.map(|it| it.time))?;
    add_time("last_drill", "When the last drill began.", drill.map(|it| it.time))?;
    add_time("last_gap", "When the last gap began.", state.last_gap.as_ref().map(|it| it.time))?;
    TextEncoder::new().encode_to_string(&registry.gather())
}

/// Serves `/state`, `/metrics` and `/livez` until it is dropped.
pub async fn serve_pages(listener: TcpListener, job: Arc<Job>) {
    let page = |content_type: &'static str, print: fn(&JobState) -> Option<String>| {
        let job = Arc::clone(&job);
        get(move || {
            std::future::ready((
                [(CONTENT_TYPE, content_type)],
                print(&job.state()).unwrap_or_default(),
            ))
        })
    };
    let pages = Router::new()
        .route("/state", page("application/json", |it| serde_json::to_string_pretty(it).ok()))
        .route("/metrics", page(prometheus::TEXT_FORMAT, |it| metrics(it).ok()))
        .route("/livez", get(async || "ok"));
    if let Err(error) = axum::serve(listener, pages).await {
        tracing::error!(%error, "the state page is no longer served");
    }
}
