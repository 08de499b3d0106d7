//! The report that is printed at the end of a load.

use serde_json::{Value, json};

use super::load::LoadEnd;
use super::options::Options;
use super::stats::{LatencySummary, LoadStats, per_second};
use crate::cli::prelude::*;

/// The report on one load.
pub(super) struct Report {
    pub(super) load: &'static str,
    /// What the load did, such as "8 clients, 256 B values".
    pub(super) description: String,
    pub(super) end: LoadEnd,
    pub(super) stats: LoadStats,
    /// The settings and results that only this load has, as JSON objects.
    pub(super) fields: Vec<Value>,
    /// Such a result for people, with its name.
    pub(super) line: Option<(&'static str, String)>,
    /// Each latency with its name in the table and in JSON.
    pub(super) latencies: Vec<(&'static str, &'static str, Option<LatencySummary>)>,
}

impl Report {
    /// Prints the report and returns the exit code of the command.
    pub(super) fn print(&self, options: &Options) -> Result<ExitCode> {
        let errors = self.stats.errors.values().sum();
        options.output.print(&self.to_json(options, errors), || self.to_table(options, errors))?;
        match self.end {
            LoadEnd::Complete => {}
            LoadEnd::Interrupted => {
                eprintln!("note: interrupted; this is what was measured until then");
            }
            LoadEnd::GivenUp => eprintln!("error: nothing succeeded any more; given up"),
        }
        Ok(ExitCode::from(match (self.end, self.stats.succeeded, errors) {
            (LoadEnd::GivenUp, ..) | (_, 0, 1..) => EXIT_NO_QUORUM,
            (_, _, 1..) => EXIT_DEGRADED,
            _ => 0,
        }))
    }

    fn to_json(&self, Options { target, amount, keys, .. }: &Options, errors: u64) -> Value {
        let stats = &self.stats;
        let mut json = json!({
            "load": self.load, "end": self.end,
            "endpoints": target.used_urls(), "connections": target.connections,
            "rate": amount.rate, "warmUpSeconds": amount.warm_up.as_secs_f64(),
            "prefix": keys.prefix, "keySize": keys.key_size, "seed": keys.seed,
            "seconds": stats.time.as_secs_f64(),
            "operations": stats.succeeded, "opsPerSecond": per_second(stats.succeeded, stats.time),
            "errors": errors, "errorTexts": stats.errors,
        });
        for (name, value) in self.fields.iter().filter_map(Value::as_object).flatten() {
            json[name] = value.clone();
        }
        for (_, name, summary) in &self.latencies {
            json[name] = json!(summary);
        }
        json
    }

    fn to_table(&self, Options { target, .. }: &Options, errors: u64) -> Vec<String> {
        let Report { load, description, stats, .. } = self;
        let (connections, urls) = (count(target.connections, "connection"), target.used_urls());
        let row = |name: &str, text: &str| format!("{name:16} {text}");
        let (done, seconds) = (stats.succeeded, stats.time.as_secs_f64());
        let rate = per_second(done, stats.time);
        let mut lines = vec![
            format!("{load}: {description}; {connections} to {}\n", urls.join(",")),
            row("operations", &format!("{done} in {seconds:.2} s, {rate:.1} a second")),
        ];
        lines.extend(self.line.iter().map(|(name, text)| row(name, text)));
        lines.extend((errors == 0).then(|| row("errors", "none")));
        for (index, (error, times)) in stats.errors.iter().enumerate() {
            let name = if index == 0 { format!("errors {errors}") } else { String::new() };
            lines.push(row(&name, &format!("{times} x {error}")));
        }
        let headings = ["p50", "p90", "p99", "p99.9", "max", "mean"].map(|it| format!("{it:>9}"));
        lines.extend([String::new(), row("milliseconds", &headings.join(" "))]);
        for (name, _, summary) in &self.latencies {
            let times = summary.map(|it| [it.p50, it.p90, it.p99, it.p999, it.max, it.mean]);
            let times = times.map(|all| all.map(|it| format!("{it:>9.2}")).join(" "));
            lines.push(row(name, &format!("{:>9}", or_dash(times))));
        }
        lines
    }
}
