//! The command `quorate backup export`, which writes a snapshot file from the backups.

use std::io::{self, Seek};

use quorate_backup::setting::AT;
use quorate_backup::{Point, Reader, Timeline};

use super::args::{POINT_HELP, StoreArgs, TimelineArgs};
use super::{print_reach, print_warnings, run_interruptibly};
use crate::cli::prelude::*;
use crate::cli::snapshot::OutputFile;
use crate::cli::snapshot::format::FormatArgs;

pub(super) const TO_STDOUT_FLAG: &str = "to-stdout";

/// Write a snapshot file with the state at a time or revision
///
/// Needs no cluster. `quorate snapshot restore` and `etcdutl snapshot restore` make a new cluster
/// from the file. It is not encrypted, and only its owner can read it.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The file to write
    file: PathBuf,
    #[arg(long, value_name = "WHEN", default_value = "latest", help = POINT_HELP)]
    at: String,
    /// Take this file of `etcdctl snapshot save` from the store, instead of Quorate's backups
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "cluster_id", "timeline"])]
    snapshot: Option<String>,
    /// Add this to the revision, and mark all earlier revisions as compacted
    #[arg(long, value_name = "N", default_value_t = 0)]
    bump_revision: u64,
    /// The quota of the cluster to restore. If the history would crowd it, leave the history out
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    quota_backend_bytes: Option<u64>,
    /// Send the file to the plugin, which writes it on its own machine.
    #[arg(long = TO_STDOUT_FLAG, hide = true)]
    to_stdout: bool,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

pub(super) fn run(args: Args) -> Result<ExitCode> {
    // clap would name the flag, also for a time in a spec.
    let invalid = |why: &str| BadInput(format!("invalid value '{}' for {AT}: {why}", args.at));
    let at: Point = args.at.parse().map_err(invalid)?;
    let (archive, _scratch) = args.store.open(&[])?;
    let output = (!args.to_stdout).then(|| OutputFile::create(&args.file)).transpose()?;
    let mut written =
        output.as_ref().map_or_else(|| archive.scratch.file(), |it| it.file().try_clone())?;
    let file = written.try_clone()?;
    let (origin, revision, bytes) = run_interruptibly(move |bar| {
        if let Some(name) = args.snapshot {
            bar.set_message("reading the snapshot");
            let revision = archive.copy_snapshot(&name, &file, args.bump_revision)?;
            return Ok((name, revision, file.metadata()?.len()));
        }
        let catalog = args.timelines.catalog_at(&archive, at)?;
        let mut reader = Reader { archive: &archive, catalog, progress: &|it| bar.set_message(it) };
        let mut resolved = reader.resolve(at)?;
        resolved.warnings.extend(args.timelines.outdated_warning(&reader, at)?);
        let format = args.format.preferred();
        let quota = args.quota_backend_bytes.filter(|_| args.bump_revision == 0);
        let exported = match quota {
            None => reader.export(&resolved, &file, format, args.bump_revision)?,
            Some(quota) => reader.export_for_quota(&resolved, &file, format, quota)?,
        };
        if let Some(quota) = quota.filter(|_| !exported.has_history) {
            resolved.warnings.push(format!(
                "the history is left out, because it is too large for a quota of {}; the keys are \
                 those of revision {}, and the file is compacted at the next one",
                human_bytes(quota),
                resolved.revision
            ));
        }
        print_warnings(bar, &resolved.warnings);
        print_reach(bar, &reader.catalog);
        let Timeline { cluster, number } = reader.catalog.timeline;
        Ok((format!("cluster {cluster}, timeline {number},"), resolved.revision, exported.bytes))
    })?;
    if let Some(quota) = args.quota_backend_bytes.filter(|it| bytes > *it) {
        let [bytes, quota] = [bytes, quota].map(human_bytes);
        warn_of([format!(
            "the file has {bytes}, so a cluster with a quota of {quota} may refuse writes; raise its \
             quota-backend-bytes"
        )]);
    }
    if let Some(output) = output {
        finish(output, &origin, revision)?;
    } else {
        written.rewind()?;
        io::copy(&mut written, &mut io::stdout()).context("cannot send the file")?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn finish(output: OutputFile, origin: &str, revision: i64) -> Result<()> {
    let (path, size) = (shell_quote(&output.target), human_bytes(output.persist()?));
    println!("Exported revision {revision} of {origin} to {path} ({size}).");
    println!("Restore it with: quorate snapshot restore {path} --data-dir DIR");
    println!("For an upstream etcd, use etcdutl in the place of quorate.");
    Ok(())
}
