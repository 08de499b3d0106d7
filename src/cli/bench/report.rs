//! The report that is printed at the end of a load, either as a table or as a JSON object.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value};

use super::load::LoadEnd;
use super::options::{ReportFormat, TargetOptions};
use super::stats::{ErrorCounts, LatencyHistogram, LatencySummary, operations_per_second};
use crate::cli::{EXIT_DEGRADED, EXIT_NO_QUORUM};

/// The report on one load.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    load: &'static str,
    end: LoadEnd,
    endpoints: Vec<String>,
    connections: usize,
    /// Further fields of the JSON object: the settings of the load, and results that only some
    /// loads have.
    #[serde(flatten)]
    further_fields: Map<String, Value>,
    seconds: f64,
    operations: u64,
    ops_per_second: f64,
    errors: u64,
    error_texts: BTreeMap<String, u64>,
    /// The latencies of the operations that succeeded.
    latency_ms: Option<LatencySummary>,
    /// Other latencies that the load has measured, by their names in JSON.
    #[serde(flatten)]
    further_latencies: BTreeMap<&'static str, Option<LatencySummary>>,
    /// The rows of the table of latencies, each with its name.
    #[serde(skip)]
    latency_rows: Vec<(&'static str, Option<LatencySummary>)>,
    /// What the load did, such as "8 clients, 256 B values". Printed above the table.
    #[serde(skip)]
    description: String,
    /// Further lines above the table of latencies, each with its name.
    #[serde(skip)]
    further_lines: Vec<(&'static str, String)>,
}

impl Report {
    /// A report without results. `load` is the name of the load, and `description` says what it
    /// did, such as "8 clients, 256 B values".
    pub(super) fn new(load: &'static str, target: &TargetOptions, description: String) -> Report {
        Report {
            load,
            end: LoadEnd::Complete,
            endpoints: target.used_urls().collect(),
            connections: target.connections,
            further_fields: Map::new(),
            seconds: 0.0,
            operations: 0,
            ops_per_second: 0.0,
            errors: 0,
            error_texts: BTreeMap::new(),
            latency_ms: None,
            further_latencies: BTreeMap::new(),
            latency_rows: Vec::new(),
            description,
            further_lines: Vec::new(),
        }
    }

    /// Adds a field to the JSON object. The table does not show it.
    pub(super) fn with_json_field(mut self, name: &str, value: impl Into<Value>) -> Report {
        self.further_fields.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a line to the report for people. The JSON object does not have it.
    pub(super) fn with_table_line(mut self, name: &'static str, text: String) -> Report {
        self.further_lines.push((name, text));
        self
    }

    /// Sets how the load ended, how long it took, and how many operations succeeded and failed.
    pub(super) fn with_totals(
        mut self,
        end: LoadEnd,
        succeeded: u64,
        time: Duration,
        errors: &ErrorCounts,
    ) -> Report {
        self.end = end;
        self.seconds = time.as_secs_f64();
        self.operations = succeeded;
        self.ops_per_second = operations_per_second(succeeded, time);
        self.errors = errors.total();
        self.error_texts = errors.counts_by_text().clone();
        self
    }

    /// Sets the latency of the operations. `name` is its name in the table; in JSON it is always
    /// called `latencyMs`.
    pub(super) fn with_latency(
        mut self,
        name: &'static str,
        latencies: &LatencyHistogram,
    ) -> Report {
        self.latency_ms = latencies.summary();
        self.latency_rows.push((name, self.latency_ms));
        self
    }

    /// Adds another latency that the load has measured. `name` is its name in the table.
    pub(super) fn with_further_latency(
        mut self,
        name: &'static str,
        json_name: &'static str,
        latencies: &LatencyHistogram,
    ) -> Report {
        self.latency_rows.push((name, latencies.summary()));
        self.further_latencies.insert(json_name, latencies.summary());
        self
    }

    /// Prints the report and returns the exit code of the command.
    pub(super) fn print(&self, format: ReportFormat) -> anyhow::Result<ExitCode> {
        match format {
            ReportFormat::Json => println!("{}", serde_json::to_string_pretty(self)?),
            ReportFormat::Table => print!("{}", self.format_table()),
        }
        match self.end {
            LoadEnd::Complete => {}
            LoadEnd::Interrupted => {
                eprintln!("note: interrupted; this is what was measured until then");
            }
            LoadEnd::GivenUp => eprintln!("error: nothing succeeded any more; given up"),
        }
        Ok(ExitCode::from(self.exit_code()))
    }

    fn exit_code(&self) -> u8 {
        match (self.end, self.operations, self.errors) {
            (LoadEnd::GivenUp, ..) | (_, 0, 1..) => EXIT_NO_QUORUM,
            (_, _, 1..) => EXIT_DEGRADED,
            _ => 0,
        }
    }

    /// The report for people.
    fn format_table(&self) -> String {
        let mut text = String::new();
        let plural = if self.connections == 1 { "" } else { "s" };
        let _ = writeln!(
            text,
            "{}: {}; {} connection{plural} to {}\n",
            self.load,
            self.description,
            self.connections,
            self.endpoints.join(",")
        );
        let _ = writeln!(
            text,
            "operations       {} in {:.2} s, {:.1} a second",
            self.operations, self.seconds, self.ops_per_second
        );
        for (name, line) in &self.further_lines {
            let _ = writeln!(text, "{name:16} {line}");
        }
        if self.errors == 0 {
            let _ = writeln!(text, "errors           none");
        }
        for (index, (error, count)) in self.error_texts.iter().enumerate() {
            let name = if index == 0 { format!("errors {}", self.errors) } else { String::new() };
            let _ = writeln!(text, "{name:16} {count} x {error}");
        }
        let _ = writeln!(
            text,
            "\nmilliseconds     {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "p50", "p90", "p99", "p99.9", "max", "mean"
        );
        for (name, latency) in &self.latency_rows {
            let _ = match latency {
                Some(LatencySummary { p50, p90, p99, p999, max, mean }) => writeln!(
                    text,
                    "{name:16} {p50:>9.2} {p90:>9.2} {p99:>9.2} {p999:>9.2} {max:>9.2} {mean:>9.2}"
                ),
                None => writeln!(text, "{name:16} {:>9}", "-"),
            };
        }
        text
    }
}
