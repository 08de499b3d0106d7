//! The command `quorate backup verify`, which runs a drill.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use quorate_backup::{BackupError, Comparison, Drill, DrillReport, Reader, RestoreReport};

use super::args::{SourceArgs, StoreArgs, TimelineArgs};
use super::list::describe_range;
use super::{OWN_PROGRAM, run_interruptibly};
use crate::cli::EXIT_DEGRADED;
use crate::cli::inspect::human_bytes;
use crate::cli::status::OutputFormat;

/// Check all objects, restore the backup, and compare it with the cluster
///
/// Runs the job's drill now, on the newest timeline. It starts a temporary member on this machine,
/// and changes nothing in the store or the cluster. Without --endpoints, nothing is compared.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit codes: 0 good · 1 damaged, different or failed · 2 bad input · \
                        3 restored, but the cluster gave no hash")]
pub(super) struct Args {
    /// The output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let compares = args.source.has_endpoints();
    let source = compares.then(|| args.source.source()).transpose()?;
    let (archive, _scratch) = args.store.open(&[])?;
    let report = run_interruptibly(move |bar| {
        let source = source.as_ref();
        let timelines = args.timelines.or_cluster_of(source).map_err(suggest_cluster_id)?;
        let mut catalogs = timelines.of_one_cluster(&archive)?;
        let catalog = catalogs.remove(catalogs.len() - 1);
        let reader = Reader { archive: &archive, catalog, progress: &|it| bar.set_message(it) };
        Ok(Drill { reader, source, program: Path::new(OWN_PROGRAM) }.run()?)
    })?;
    if !args.output.print_unless_table(&report)? {
        print_report(&report);
    }
    if let Some(warning) = &report.warning {
        eprintln!("warning: {warning}");
    }
    if let Some(failure) = report.failure() {
        bail!("the drill has failed: {failure}");
    }
    let is_unproven = compares && report.proven_restore().is_none();
    Ok(if is_unproven { ExitCode::from(EXIT_DEGRADED) } else { ExitCode::SUCCESS })
}

/// The backups matter most when no member serves, and then none can tell the cluster's ID.
fn suggest_cluster_id(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(BackupError::Cluster(why)) => anyhow!(
            "{why}; to check the backups without the cluster, take its ID from `quorate backup list`, \
             and add --cluster-id"
        ),
        _ => error,
    }
}

fn print_report(DrillReport { timeline, objects, problems, good, restore, .. }: &DrillReport) {
    println!("Cluster {}, timeline {} (objects: {objects})", timeline.cluster, timeline.number);
    for problem in problems {
        println!("  damaged   {problem}");
    }
    for range in good {
        println!("  good      {}", describe_range(range));
    }
    let Some(RestoreReport { revision, bytes, millis, comparison, .. }) = restore else {
        return println!("  good      nothing");
    };
    let seconds = Duration::from_millis(*millis).as_secs_f64();
    println!("  restored  revision {revision}, {} in {seconds:.1} s", human_bytes(*bytes));
    match comparison {
        Comparison::Equal(member) => println!("  hash      equal to that of member {member}"),
        Comparison::Different(member) => {
            println!("  hash      differs from that of member {member}");
        }
        Comparison::Skipped(reason) => println!("  hash      not compared: {reason}"),
    }
}
