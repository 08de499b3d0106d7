//! Compares Quorate's engine with etcd in one run. `make bench ARGS=--help` lists the parts.
//!
//! Each trial uses a new cluster on loopback, and sends its load to the leader from the same
//! machine. The speed of a machine changes over time. So the engines take turns (A B A B), and the
//! results are ratios, with their spread between the rounds.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a panic fails only one trial")]

mod backup;
mod clients;
mod data;
mod engine;
mod leases;
mod lifecycle;
mod load;
mod measure;
mod parts;
mod recovery;
mod requests;
mod table;
mod tls;
mod usage;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, value_parser};

use engine::{EMBEDDED, Engine};
use parts::{Selection, Trial};
use table::Sample;

/// Compares Quorate's engine with etcd. Exits with 1 if a trial fails or Quorate misses a goal.
#[derive(Parser)]
#[command(args_override_self = true, after_help = parts::help())]
struct Options {
    /// Parts or groups, by default all. Other sizes are given as in `data=1024,8192`
    parts: Vec<String>,
    /// The etcds to compare with, separated by commas, or `none`
    #[arg(long, env = "QUORATE_BENCH_ETCD", default_value = "/usr/bin/etcd")]
    etcd: String,
    /// What is compared with them: Quorate's engine or another etcd
    #[arg(long, default_value = EMBEDDED)]
    engine: String,
    /// How often each engine is measured
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// The duration of each load that has no other end
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// How many connections the clients of `put`, `get` and `watch` share
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    connections: u64,
    /// How often each engine loses its leader in `failover`, in all rounds together
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..))]
    leader_losses: u64,
    /// The members of each cluster in `growth`. With fewer than three, no disk is lost
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..))]
    members: u8,
    /// A file for all measured values
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Cargo passes this flag to every benchmark.
    #[arg(long = "bench", hide = true)]
    _bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let selections = parts::select(&options.parts)
        .unwrap_or_else(|error| Options::command().error(ErrorKind::InvalidValue, error).exit());
    let names = options.etcd.split(',').filter(|it| *it != "none").chain([&*options.engine]);
    let engines: Vec<_> = names.zip('A'..).map(|(name, label)| Engine::new(label, name)).collect();
    let engine_names: Vec<_> = engines.iter().map(ToString::to_string).collect();
    println!("{}\n{}", engine_names.join("\n"), conditions(&options));

    let (samples, failures) = run_rounds(&options, &selections, &engines);

    let reached_goals = table::print(&samples, &selections, &engines);
    let conditions = conditions(&options);
    println!("\n{conditions}");
    if let Some(file) = &options.json {
        let json = serde_json::json!({
            "engines": engine_names, "conditions": conditions, "samples": samples,
        });
        std::fs::write(file, format!("{json:#}\n")).expect("the file can be written");
    }
    for failure in &failures {
        println!("FAILED: {failure}");
    }
    if reached_goals && failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs all trials. Returns their samples, and the names of those that failed.
fn run_rounds(
    options: &Options,
    selections: &[Selection],
    engines: &[Engine],
) -> (Vec<Sample>, Vec<String>) {
    let (mut samples, mut failures) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        for Selection { part, sizes } in selections {
            for (&size, engine) in sizes.iter().flat_map(|it| std::iter::repeat(it).zip(engines)) {
                let name = format!("round {round}, {}, {}", engine.label, part.title(size));
                eprintln!("{name}");
                let mut trial = Trial { part, engine, options, round, size, samples: Vec::new() };
                // The run goes on after a panic, because the other trials may have taken hours and
                // their results are still valid.
                match catch_unwind(AssertUnwindSafe(|| (part.measure)(&mut trial))) {
                    Ok(()) => samples.append(&mut trial.samples),
                    Err(_) => failures.push(name),
                }
            }
        }
    }
    (samples, failures)
}

/// The options and the present load of the machine, on both of which the results depend.
fn conditions(options: &Options) -> String {
    let Options { rounds, seconds, connections, members, .. } = options;
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let loads = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = loads.split_whitespace().next().unwrap_or("?");
    format!(
        "--rounds {rounds} --seconds {seconds} --connections {connections} --members {members}; \
         {cores} cores, load {load} over the last minute"
    )
}
