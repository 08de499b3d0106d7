//! The command `quorate backup export`, which writes a snapshot file from the backups.

use std::fs::File;
use std::io::{self, ErrorKind, Seek};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use quorate_backup::setting::AT;
use quorate_backup::{Point, Reader, Timeline};
use quorate_cluster::render::caller::WARNING_PREFIX;
use quorate_engine::snapshot_file::{FileError, PackedFile, read_stored_records};

use super::args::{POINT_HELP, StoreArgs, TimelineArgs};
use super::{print_reach, print_warnings, run_interruptibly};
use crate::cli::BadInput;
use crate::cli::inspect::human_bytes;
use crate::cli::next_command::shell_quote;
use crate::cli::snapshot::format::FormatArgs;
use crate::cli::snapshot::save::{create_partial_file, persist};

pub(super) const TO_STDOUT_FLAG: &str = "to-stdout";

/// Write a snapshot file with the state at a time or revision
///
/// Needs no cluster. `quorate snapshot restore` and `etcdutl snapshot restore` make a new cluster
/// from the file. It is not encrypted, and only its owner can read it.
#[derive(Debug, clap::Args)]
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

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    // clap would name the flag, also for a time in a spec.
    let invalid = |why: &str| BadInput(format!("invalid value '{}' for {AT}: {why}", args.at));
    let at: Point = args.at.parse().map_err(invalid)?;
    let (archive, _scratch) = args.store.open(&[])?;
    let (partial, mut written) = if args.to_stdout {
        (None, archive.scratch.file()?)
    } else {
        let partial = create_partial_file(&args.file)?;
        check_replaceable(&args.file)?;
        let written = partial.as_file().try_clone()?;
        (Some(partial), written)
    };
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
        eprintln!(
            "{WARNING_PREFIX}the file has {bytes}, so a cluster with a quota of {quota} may refuse \
             writes; raise its quota-backend-bytes"
        );
    }
    let Some(partial) = partial else {
        written.rewind()?;
        io::copy(&mut written, &mut io::stdout()).context("cannot send the file")?;
        return Ok(ExitCode::SUCCESS);
    };
    persist(partial, &args.file)
        .with_context(|| format!("cannot write {}", shell_quote(&args.file)))?;
    print_success(&args.file, &origin, revision, written.metadata()?.len());
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print_success(file: &Path, origin: &str, revision: i64, bytes: u64) {
    let (path, size) = (shell_quote(file), human_bytes(bytes));
    println!("Exported revision {revision} of {origin} to {path} ({size}).");
    println!("Restore it with: quorate snapshot restore {path} --data-dir DIR");
    println!("For an upstream etcd, use etcdutl in the place of quorate.");
}

/// Only a snapshot or an empty file is replaced, so that a typing error cannot destroy the key.
pub(in crate::cli) fn check_replaceable(path: &Path) -> anyhow::Result<()> {
    if path.metadata().is_ok_and(|it| it.len() > 0) {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        let stop_at_first_record = |_| Err(ErrorKind::Interrupted.into());
        if let Ok(None) = PackedFile::open(&file)
            && let Err(FileError::NotASnapshot(_)) = read_stored_records(file, stop_at_first_record)
        {
            let text = format!("{} exists and is no snapshot; name another file", path.display());
            return Err(BadInput(text).into());
        }
    }
    Ok(())
}
