//! The command `quorate backup now`, which has the job take a full and waits for it.

use quorate_backup::format_time;

use super::args::{SourceArgs, StoreArgs, TimelineArgs};
use super::run_interruptibly;
use crate::cli::prelude::*;

/// Have the job take a full backup now, and wait until it is stored
///
/// The full backup begins after this command, even if another one is under way. The request goes
/// through the store, so the job may run on any machine. Needs no key.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  quorate backup now
  kubectl quorate backup now NAME")]
pub(super) struct Args {
    /// Fail if the full backup is not stored within this time
    #[arg(long, value_name = "N", default_value_t = 1800)]
    timeout_seconds: u32,
    #[command(flatten)]
    output: OutputArg,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) fn run(args: Args) -> Result<ExitCode> {
    let (archive, _scratch) = args.store.open_without_keys()?;
    let source = args.source.has_endpoints().then(|| args.source.source()).transpose()?;
    let full = run_interruptibly(move |bar| {
        let mut catalogs =
            args.timelines.or_cluster_of(source.as_ref())?.of_one_cluster(&archive)?;
        let timeline = catalogs.pop().context("there is no timeline")?.timeline;
        bar.set_message("waiting for the job");
        Ok(archive.request_full(timeline, Duration::from_secs(args.timeout_seconds.into()))?)
    })?;
    let (time, size) = (format_time(full.time), human_bytes(full.bytes));
    let line = format!("Stored a full backup of revision {}, {time}, {size}", full.revision);
    args.output.print(&full, || vec![line])?;
    Ok(ExitCode::SUCCESS)
}
