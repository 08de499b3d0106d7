//! The command `quorate backup list`, which shows what can be restored.

use std::process::ExitCode;

use quorate_backup::{Catalog, FullState, RestorableRange, Timeline, format_time};
use serde::Serialize;

use super::args::{StoreArgs, TimelineArgs};
use super::run_interruptibly;
use crate::cli::EXIT_DEGRADED;
use crate::cli::inspect::human_bytes;
use crate::cli::status::OutputFormat;

/// Show the backups in a store, and what can be restored from them
///
/// Needs no key and no cluster. It looks only at names and sizes; `quorate backup verify` checks
/// the content. The exit code is 3 if something is damaged or missing, or if there is no backup.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    #[serde(flatten)]
    timeline: Timeline,
    bytes: u64,
    restorable: Vec<RestorableRange>,
    log_index: Option<u64>,
    fulls: Vec<ListedFull>,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct ListedFull {
    #[serde(flatten)]
    full: FullState,
    extra: bool,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (archive, _scratch) = args.store.open_without_keys()?;
    let (store, is_chosen) = (archive.store.location().clone(), args.timelines.is_chosen());
    let catalogs = run_interruptibly(move |_| args.timelines.catalogs(&archive))?;
    let to_listing = |it: &Catalog| Listing {
        timeline: it.timeline,
        bytes: it.bytes(),
        restorable: it.ranges(),
        log_index: it.log_index(),
        fulls: it
            .fulls()
            .into_iter()
            .map(|full| ListedFull { extra: it.is_extra(&full), full })
            .collect(),
        problems: it.problems(),
    };
    let listings: Vec<_> = catalogs.iter().map(to_listing).collect();
    let is_intact = !listings.is_empty() && listings.iter().all(|it| it.problems.is_empty());
    let code = if is_intact { ExitCode::SUCCESS } else { ExitCode::from(EXIT_DEGRADED) };
    if args.output.print_unless_table(&listings)? {
        return Ok(code);
    }
    if listings.is_empty() {
        let fix = if is_chosen {
            "Without --timeline and --cluster-id, all are listed"
        } else {
            "Give the same --store as to the job"
        };
        println!("No backups were found in {store}. {fix}.");
    }
    for Listing { timeline, bytes, restorable, fulls, problems, .. } in listings {
        println!(
            "Cluster {}, timeline {} ({})",
            timeline.cluster,
            timeline.number,
            human_bytes(bytes)
        );
        for range in &restorable {
            println!("  restorable  {}", describe_range(range));
        }
        for ListedFull { full: FullState { revision, time, bytes }, extra } in fulls {
            println!(
                "  full        revision {revision}, {}, {}{}",
                format_time(time),
                human_bytes(bytes),
                if extra { ", extra" } else { "" }
            );
        }
        for problem in problems {
            println!("  damaged     {problem}");
        }
    }
    Ok(code)
}

pub(super) fn describe_range(range: &RestorableRange) -> String {
    let (from, until) = (format_time(range.from), format_time(range.until));
    format!("revisions {} to {}, {from} to {until}", range.first_revision, range.last_revision)
}
