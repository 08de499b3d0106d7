//! The command `quorate backup verify`, which runs a drill.

use quorate_backup::{
    BackupError, Comparison, Drill, DrillReport, Reader, RestoreReport, V2_KEYS_WARNING,
};

use super::args::{SourceArgs, StoreArgs, TimelineArgs};
use super::list::describe_range;
use super::{OWN_PROGRAM, run_interruptibly};
use crate::cli::prelude::*;

/// Check all objects, restore the backup, and compare it with the cluster
///
/// Runs the job's drill now, on the newest timeline. It starts a temporary member on this machine,
/// and changes nothing in the store or the cluster. Without --endpoints, nothing is compared.
#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 good · 1 damaged, different or failed · 2 bad input · \
                        3 restored, but the cluster gave no hash, or has keys of the v2 API")]
pub(super) struct Args {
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
    args.output.print(&report, || describe(&report))?;
    warn_of(&report.warning);
    warn_of(report.lacks_v2_keys.then_some(V2_KEYS_WARNING));
    if let Some(failure) = report.failure() {
        bail!("the drill has failed: {failure}");
    }
    let is_unproven = compares && (report.proven_restore().is_none() || report.lacks_v2_keys);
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

fn describe(
    DrillReport { timeline, objects, problems, lacks_v2_keys, good, restore, .. }: &DrillReport,
) -> Vec<String> {
    let (cluster, number) = (timeline.cluster, timeline.number);
    let mut lines = vec![format!("Cluster {cluster}, timeline {number} (objects: {objects})")];
    lines.extend(problems.iter().map(|it| format!("  damaged   {it}")));
    lines.extend(lacks_v2_keys.then(|| "  missing   the keys of the v2 API".to_owned()));
    lines.extend(good.iter().map(|it| format!("  good      {}", describe_range(it))));
    let Some(RestoreReport { revision, bytes, millis, comparison, .. }) = restore else {
        return [lines, vec!["  good      nothing".to_owned()]].concat();
    };
    let (size, seconds) = (human_bytes(*bytes), Duration::from_millis(*millis).as_secs_f64());
    lines.push(format!("  restored  revision {revision}, {size} in {seconds:.1} s"));
    lines.push(match comparison {
        Comparison::Equal(member) => format!("  hash      equal to that of member {member}"),
        Comparison::Different(member) => {
            format!("  hash      differs from that of member {member}")
        }
        Comparison::Skipped(reason) => format!("  hash      not compared: {reason}"),
    });
    lines
}
