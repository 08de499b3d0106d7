//! What `quorate up` keeps for Prometheus and for `quorate ui`: its metrics and its past steps.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::StatusCode;
use quorate_cluster::Timestamp;
use quorate_cluster::spec::ClusterSpec;
use quorate_io::clock::{Clock, Moment};
use quorate_node::state_page::{build_response, listen, serve_pages};
use quorate_plan::Step;
use quorate_reconcile::Turn;
use quorate_reconcile::metrics::{Metrics, PlatformFacts, SPEC_REFUSED};

use super::BadInput;
use crate::local::LocalExecutor;
use crate::local::home::ClusterHome;
use crate::local::step_log::StepLog;
use crate::metrics_page::{METRICS_PATH, metrics_response};

/// How often a turn is noted in the home.
const MARK_INTERVAL_MS: u64 = 15_000;

pub(super) struct UpMonitor {
    pub(super) metrics: Arc<Metrics>,
    cluster: String,
    home: ClusterHome,
    steps: StepLog,
    marked_at: Timestamp,
    operation_since: Option<Timestamp>,
    address: Option<SocketAddr>,
}

impl UpMonitor {
    /// A monitor that is to serve its metrics at this address, if any.
    pub(super) fn new(
        cluster: &str,
        home: &ClusterHome,
        address: Option<SocketAddr>,
    ) -> anyhow::Result<Self> {
        Ok(UpMonitor {
            metrics: Arc::new(Metrics::new()?),
            cluster: cluster.to_owned(),
            home: home.clone(),
            // Nothing is decided from past steps, so a damaged file is begun anew.
            steps: home.read_status().ok().flatten().unwrap_or_default(),
            marked_at: Timestamp::default(),
            operation_since: None,
            address,
        })
    }

    /// Opens the port for the metrics, unless it is open or there is none.
    pub(super) fn serve(&mut self) -> Result<(), BadInput> {
        let Some(address) = self.address else { return Ok(()) };
        let listener =
            listen(address).map_err(|it| BadInput(format!("--metrics-listen: {}", it.detail)))?;
        self.address = None;
        let metrics = Arc::clone(&self.metrics);
        tokio::spawn(serve_pages(listener, move |request| {
            std::future::ready(if request.uri().path() == METRICS_PATH {
                metrics_response(&metrics)
            } else {
                build_response(StatusCode::NOT_FOUND, "text/plain", format!("GET {METRICS_PATH}\n"))
            })
        }));
        Ok(())
    }

    pub(super) fn count_turn(&self, begun: Moment, has_failed: bool) {
        self.metrics.count_turn(&self.cluster, Clock.monotonic().since(begun), has_failed);
    }

    pub(super) fn record(
        &mut self,
        turn: &Turn,
        spec: &ClusterSpec,
        is_spec_refused: bool,
        executor: &LocalExecutor,
    ) {
        let is_idle = matches!(turn.report.step, Step::Done | Step::Blocked { .. });
        self.operation_since = self.operation_since.or(Some(Clock.now())).filter(|_| !is_idle);
        let facts = PlatformFacts {
            store_problem: turn.report.store_problem.as_ref(),
            obstacle: is_spec_refused.then_some(SPEC_REFUSED),
            operation_since: self.operation_since,
            deadlines: spec.backup.as_ref().and_then(|it| executor.backup_deadlines(it)),
            api_writes: None,
        };
        self.metrics.update_cluster(&self.cluster, turn, &facts);
        if self.steps.add(turn, Clock.now()) {
            // A full disk is reported for `up.json`, and the next step writes this one too.
            let _ = self.home.write_status(Some(&self.steps));
        }
        let now = Clock.now();
        if now.0.abs_diff(self.marked_at.0) >= MARK_INTERVAL_MS && self.home.mark_turn(now).is_ok()
        {
            self.marked_at = now;
        }
    }
}
