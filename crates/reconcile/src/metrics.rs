//! The operator's own metrics, for Prometheus.

use std::time::Duration;

use prometheus::{
    GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder,
};
use quorate_io::version;
use quorate_plan::StoreProblem;
use quorate_plan::report::{NodeHealth, Report};
use quorate_reconcile::backup::Deadline;
use quorate_reconcile::{Outcome, Turn, step_kind};

use super::controller::TurnError;
use crate::operator::pods::PodExecutor;

/// The operator's metrics.
pub(super) struct Metrics {
    registry: Registry,
    /// 1 while this operator holds the Lease or needs none, 0 otherwise.
    pub(super) is_leader: IntGauge,
    turns: HistogramVec,
    errors: IntCounterVec,
    steps: IntCounterVec,
    refusals: IntCounterVec,
    members: IntGaugeVec,
    store_problem: IntGaugeVec,
    standby_lag: GaugeVec,
    standby_problem: IntGaugeVec,
    operation_since: IntGaugeVec,
    certificate_expiry: IntGaugeVec,
    plain_text_clients: IntGaugeVec,
    backup_ready: IntGaugeVec,
    backup_done_at: IntGaugeVec,
    backup_missed_at: IntGaugeVec,
    writes: IntGaugeVec,
}

impl Metrics {
    pub(super) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let counter = |name: &str, help: &str, labels: &[&str]| {
            IntCounterVec::new(Opts::new(name, help), labels)
        };
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            IntGaugeVec::new(Opts::new(name, help), labels)
        };
        let metrics = Metrics {
            is_leader: IntGauge::new("quorate_operator_leads", "1 while this operator acts")?,
            turns: HistogramVec::new(
                HistogramOpts::new("quorate_turn_seconds", "How long turns took"),
                &["cluster"],
            )?,
            errors: counter("quorate_turn_errors_total", "Turns that failed", &["cluster"])?,
            steps: counter("quorate_steps_total", "Steps carried out", &["cluster", "step"])?,
            refusals: counter(
                "quorate_step_refusals_total",
                "Steps that the cluster or a safety check refused",
                &["cluster", "step"],
            )?,
            members: gauge("quorate_members", "Members by their health", &["cluster", "health"])?,
            store_problem: gauge(
                "quorate_store_problem",
                "1 for the reason why writes are refused, or soon will be",
                &["cluster", "reason"],
            )?,
            standby_lag: GaugeVec::new(
                Opts::new("quorate_standby_lag_seconds", "How far a standby is behind its source"),
                &["cluster"],
            )?,
            standby_problem: gauge(
                "quorate_standby_problem",
                "1 while a standby or its former source needs a person",
                &["cluster"],
            )?,
            operation_since: gauge(
                "quorate_operation_start_seconds",
                "Since when the present operation is under way, in Unix time; 0 for none",
                &["cluster"],
            )?,
            certificate_expiry: gauge(
                "quorate_certificate_expiry_timestamp_seconds",
                "When the first of the cluster's certificates expires, in Unix time",
                &["cluster"],
            )?,
            plain_text_clients: gauge(
                "quorate_plain_text_clients",
                "Addresses that call in plain text although the members offer TLS",
                &["cluster"],
            )?,
            backup_ready: gauge(
                "quorate_cluster_backup_ready",
                "1 while the cluster's backups are up to date, and nothing fails",
                &["cluster"],
            )?,
            backup_done_at: gauge(
                "quorate_cluster_backup_last_timestamp_seconds",
                "When changes were last archived, a full was taken or a drill ran, in Unix time",
                &["cluster", "kind"],
            )?,
            backup_missed_at: gauge(
                "quorate_cluster_backup_deadline_timestamp_seconds",
                "From when on the next changes, full or drill count as missed, in Unix time",
                &["cluster", "kind"],
            )?,
            writes: gauge(
                "quorate_api_writes",
                "Writes to the API server for this cluster since the operator took it up",
                &["cluster"],
            )?,
            registry,
        };
        let build =
            gauge("quorate_build_info", "The build, by its labels", &["commit", "version"])?;
        build.with_label_values(&[version::commit(), version::NUMBER]).set(1);
        let all: [Box<dyn prometheus::core::Collector>; _] = [
            Box::new(build),
            Box::new(metrics.is_leader.clone()),
            Box::new(metrics.turns.clone()),
            Box::new(metrics.errors.clone()),
            Box::new(metrics.steps.clone()),
            Box::new(metrics.refusals.clone()),
            Box::new(metrics.members.clone()),
            Box::new(metrics.store_problem.clone()),
            Box::new(metrics.standby_lag.clone()),
            Box::new(metrics.standby_problem.clone()),
            Box::new(metrics.operation_since.clone()),
            Box::new(metrics.certificate_expiry.clone()),
            Box::new(metrics.plain_text_clients.clone()),
            Box::new(metrics.backup_ready.clone()),
            Box::new(metrics.backup_done_at.clone()),
            Box::new(metrics.backup_missed_at.clone()),
            Box::new(metrics.writes.clone()),
        ];
        for one in all {
            metrics.registry.register(one)?;
        }
        Ok(metrics)
    }

    /// Records the duration and the result of a turn.
    pub(super) fn record_turn(
        &self,
        cluster: &str,
        took: Duration,
        result: Result<Option<&Turn>, &TurnError>,
    ) {
        self.turns.with_label_values(&[cluster]).observe(took.as_secs_f64());
        match result {
            Err(_) => self.errors.with_label_values(&[cluster]).inc(),
            Ok(Some(turn)) => {
                if !turn.step.is_passive() {
                    let counter = match turn.outcome {
                        Outcome::Done => &self.steps,
                        Outcome::NotNow(_) => &self.refusals,
                    };
                    counter.with_label_values(&[cluster, step_kind(&turn.step)]).inc();
                }
            }
            Ok(None) => {}
        }
    }

    /// Updates the metrics that describe the state of a cluster.
    pub(super) fn update_cluster(&self, cluster: &str, executor: &PodExecutor, report: &Report) {
        let status = executor.object().status.clone().unwrap_or_default();
        for health in NodeHealth::ALL {
            let count = report.nodes.values().filter(|it| **it == health).count();
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            self.members.with_label_values(&[cluster, &health.to_string()]).set(count);
        }
        for reason in StoreProblem::ALL_REASONS {
            let is_present = executor.store_problem().is_some_and(|it| it.reason() == reason);
            self.store_problem.with_label_values(&[cluster, reason]).set(is_present.into());
        }
        let moves = report.moves.as_ref();
        match moves.and_then(|it| it.lag_millis).map(Duration::from_millis) {
            Some(lag) => self.standby_lag.with_label_values(&[cluster]).set(lag.as_secs_f64()),
            None => drop(self.standby_lag.remove_label_values(&[cluster])),
        }
        self.standby_problem
            .with_label_values(&[cluster])
            .set(moves.is_some_and(|it| it.problem.is_some()).into());
        let tls = report.services.tls.clone().unwrap_or_default();
        match tls.next_expiry.and_then(|it| it.parse::<k8s_openapi::jiff::Timestamp>().ok()) {
            Some(at) => self.certificate_expiry.with_label_values(&[cluster]).set(at.as_second()),
            None => drop(self.certificate_expiry.remove_label_values(&[cluster])),
        }
        let clients = i64::try_from(tls.plain_text_clients.len()).unwrap_or(i64::MAX);
        self.plain_text_clients.with_label_values(&[cluster]).set(clients);
        let since = status.operation.map_or(0, |o| o.since.0.as_second());
        self.operation_since.with_label_values(&[cluster]).set(since);
        let writes = i64::try_from(executor.writes()).unwrap_or(i64::MAX);
        self.writes.with_label_values(&[cluster]).set(writes);
        let Some((spec, report)) = executor.backups() else { return self.remove_backups(cluster) };
        self.backup_ready.with_label_values(&[cluster]).set(report.status.ready.into());
        for Deadline { kind, last, missed_at } in report.deadlines(spec) {
            for (gauge, time) in [(&self.backup_done_at, last), (&self.backup_missed_at, missed_at)]
            {
                match time {
                    Some(at) => {
                        gauge.with_label_values(&[cluster, kind]).set((at.0 / 1000).cast_signed());
                    }
                    None => drop(gauge.remove_label_values(&[cluster, kind])),
                }
            }
        }
    }

    fn remove_backups(&self, cluster: &str) {
        let _ = self.backup_ready.remove_label_values(&[cluster]);
        for kind in Deadline::KINDS {
            let _ = self.backup_done_at.remove_label_values(&[cluster, kind]);
            let _ = self.backup_missed_at.remove_label_values(&[cluster, kind]);
        }
    }

    /// Removes the metrics that describe the state of a cluster, because it no longer exists. Its
    /// counters and durations stay.
    pub(super) fn remove_cluster(&self, cluster: &str) {
        // Removing a value that was never set fails, which does no harm.
        let _ = self.standby_lag.remove_label_values(&[cluster]);
        let _ = self.standby_problem.remove_label_values(&[cluster]);
        let _ = self.operation_since.remove_label_values(&[cluster]);
        let _ = self.certificate_expiry.remove_label_values(&[cluster]);
        let _ = self.plain_text_clients.remove_label_values(&[cluster]);
        let _ = self.writes.remove_label_values(&[cluster]);
        self.remove_backups(cluster);
        for reason in StoreProblem::ALL_REASONS {
            let _ = self.store_problem.remove_label_values(&[cluster, reason]);
        }
        for health in NodeHealth::ALL {
            let _ = self.members.remove_label_values(&[cluster, &health.to_string()]);
        }
    }

    /// All metrics in the text format of Prometheus.
    pub(super) fn text(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default()
    }
}
