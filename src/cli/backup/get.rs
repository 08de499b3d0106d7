//! The command `quorate backup get`, which prints old values or writes them back.

use std::cell::Cell;

use indicatif::ProgressBar;
use quorate_backup::undelete::{ControllerGuard, DEFAULT_ETCD_PREFIX};
use quorate_backup::{BackedUpCluster, Destination, OldKeys, Point, PutOutcome, Reader};

use super::args::{KeyArgs, KeyFormat, POINT_HELP, SourceArgs, StoreArgs, TimelineArgs};
use super::find::{printable, printable_line, to_json};
use super::{print_reach, print_warnings, run_interruptibly};
use crate::cli::prelude::*;

/// Print keys as they were at a time or revision, or write them back
///
/// With --put, the keys that the cluster lacks are written to it, in the order of their
/// creation. Nothing is deleted, and the command can be repeated. For a deleted prefix or Kubernetes
/// namespace, use `quorate backup undelete`.
///
/// --put makes the same checks as that command. With authentication, it needs the role root, and before
/// it writes objects of Kubernetes, it checks for 20 seconds that no kube-controller-manager runs.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  quorate backup get --store /srv/backups --prefix /app/ --at \"10m ago\"
  quorate backup get --store /srv/backups --prefix /app/ --at 4710 --put --endpoints HOST:2379")]
pub(super) struct Args {
    #[command(flatten)]
    keys: KeyArgs,
    #[arg(long, value_name = "WHEN", default_value = "latest", help = POINT_HELP)]
    at: Point,
    /// Write the keys to the cluster instead of printing them
    #[arg(long)]
    pub(super) put: bool,
    /// Also write the keys that have another value now
    #[arg(long, requires = "put")]
    overwrite: bool,
    /// With --put: the --etcd-prefix of kube-apiserver
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_ETCD_PREFIX)]
    etcd_prefix: String,
    /// Confirm that kube-controller-manager is stopped, if it runs without leader election
    #[arg(long, requires = "put")]
    controller_manager_stopped: bool,
    /// The output format
    #[arg(short, long, value_enum, default_value = "text", conflicts_with = "put")]
    output: KeyFormat,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    pub(super) source: SourceArgs,
}

pub(super) fn run(args: Args) -> Result<ExitCode> {
    if args.put && args.keys.is_empty() {
        refuse!("KEY is empty; give the key, or with --prefix the beginning of the keys");
    }
    let source = args.put.then(|| args.source.source()).transpose()?;
    let (archive, _scratch) = args.store.open(&[])?;
    run_interruptibly(move |bar| {
        let destination = source.as_ref().map(find_writable_member).transpose()?;
        let catalog =
            args.timelines.or_cluster_of(source.as_ref())?.catalog_at(&archive, args.at)?;
        let mut reader = Reader { archive: &archive, catalog, progress: &|it| bar.set_message(it) };
        args.timelines.check_latest(&reader, args.at)?;
        let resolved = reader.resolve(args.at)?;
        print_warnings(bar, &resolved.warnings);
        print_reach(bar, &reader.catalog);
        let keys = reader.read_keys(&resolved, |it| args.keys.matches(&it.key))?;
        let revision = resolved.revision;
        ensure!(
            !keys.is_empty(),
            "no such key existed at revision {revision}; `quorate backup find` shows when one did"
        );
        if let Some(destination) = &destination {
            let lag = reader.wait_for_job(destination)?;
            print_warnings(bar, &lag);
            if lag.is_some() && matches!(args.at, Point::Latest) {
                refuse!(
                    "nothing was written, because the backups are behind, and an older value would \
                     stand in the way of the right one; repeat this once the job has caught up, or \
                     confirm these values with --at {revision}"
                );
            }
            let is_stopped = args.controller_manager_stopped;
            let guard = ControllerGuard::prove(
                &keys,
                &args.etcd_prefix,
                destination,
                is_stopped,
                reader.progress,
            )?;
            return put_keys(destination, &guard, &keys, revision, args.overwrite, bar);
        }
        bar.finish_and_clear();
        for kv in keys.with_prefix(b"") {
            let kv = kv?;
            match args.output {
                KeyFormat::Text => println!("{}\n{}", printable(&kv.key), printable(&kv.value)),
                KeyFormat::Json => println!("{}", to_json(&kv)),
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Makes the checks that need no backups, which can take minutes to read.
fn find_writable_member(source: &BackedUpCluster) -> Result<Destination> {
    let destination = Destination::of(source)?;
    destination.require_root()?;
    if let Some(why) = destination.find_write_obstacle() {
        bail!("nothing was written, because {why}");
    }
    Ok(destination)
}

fn put_keys(
    destination: &Destination,
    guard: &ControllerGuard,
    keys: &OldKeys,
    revision: i64,
    overwrites: bool,
    bar: &ProgressBar,
) -> Result<ExitCode> {
    let total = keys.len();
    let [written, unchanged, different, expired, large] = &[const { Cell::new(0_usize) }; 5];
    let count = |key: &[u8], outcome| {
        let (count, reason) = match outcome {
            PutOutcome::Written => (written, None),
            PutOutcome::Conflict => (different, Some("it has another value now")),
            PutOutcome::LeaseEnded => (expired, Some("its lease has ended")),
            PutOutcome::TooLarge => (large, Some("it is over the setting max-request-bytes")),
        };
        count.update(|it| it + 1);
        let warning = reason.map(|it| format!("left out {}, because {it}", printable_line(key)));
        print_warnings(bar, warning);
        bar.set_message(format!("wrote {} of {total} keys", written.get()));
    };
    let to_write = destination.compare(keys.in_order_of_creation()).filter(|state| {
        match state {
            Ok(it) if it.is_unchanged() => unchanged.update(|it| it + 1),
            Ok(it) if it.has_lease_ended => count(&it.old.key, PutOutcome::LeaseEnded),
            Ok(it) if it.current.is_some() && !overwrites => {
                count(&it.old.key, PutOutcome::Conflict);
            }
            _ => return true,
        }
        false
    });
    let to_write = to_write.map(|it| it.map(|it| it.old));
    let result =
        destination.put_in_order(to_write, overwrites, guard.condition(), |kv, outcome| {
            if outcome == PutOutcome::Conflict {
                guard.check_unchanged(destination)?;
            }
            count(&kv.key, outcome);
            Ok(())
        });
    let [written, unchanged, different, expired, large] =
        [written, unchanged, different, expired, large].map(Cell::get);
    result.with_context(|| {
        format!("stopped after {written} of {total} keys; run the command again")
    })?;
    bar.finish_and_clear();
    let Destination { endpoint, status, .. } = destination;
    println!(
        "Wrote {written} of {total} keys as of revision {revision} to cluster {} at {endpoint} \
         (unchanged: {unchanged}).",
        status.cluster
    );
    if different > 0 {
        println!("Left out with another value now: {different}. To write them, add --overwrite.");
    }
    if expired > 0 {
        println!("Left out because their lease has ended: {expired}.");
    }
    let is_partial = different + expired + large > 0;
    Ok(if is_partial { ExitCode::from(EXIT_DEGRADED) } else { ExitCode::SUCCESS })
}
