//! The options with which a person chooses the data for a recovery, and what is shown before that.

use quorate_backup::{Point, format_time};
use quorate_cluster::backup::BackupStatus;
use quorate_cluster::spec::ClusterSpec;
use quorate_cluster::spec::{Engine, RestorePointSpec};
use quorate_cluster::standby::StandbyRecord;
use quorate_cluster::{FoundingId, LogEnd, NodeName};
use quorate_plan::recovery::{
    NewerBackups, NodeRemains, RecoveryChoice, RecoverySource, name_of_backups, newest_node,
};

use crate::cli::BadInput;
use crate::cli::status::OutputFormat;
use crate::cli::view::align_columns;

/// What is printed after a recovery.
pub(super) const CLIENT_ADVICE: &str = "the other nodes join it now. Its revisions are above all \
    former ones, which count as compacted, so clients that watch keys read them again";

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("source").conflicts_with("output")))]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub(super) struct ChoiceArgs {
    /// Recover from the data of this node
    #[arg(long, value_name = "NODE", group = "source")]
    pub(super) from: Option<String>,
    /// Recover from the backups of spec.backup
    #[arg(long, group = "source")]
    pub(super) from_backup: bool,
    /// The state in the backups: a revision, a time such as 2026-03-01T14:30:00Z, or "90m ago"
    /// [default: latest]
    #[arg(long, value_name = "WHEN", conflicts_with = "from", requires = "source")]
    at: Option<Point>,
    /// The timeline of the backups [default: the one that was written last, or at that time]
    #[arg(long, value_name = "N", conflicts_with = "from", requires = "source")]
    timeline: Option<u32>,
    /// The nodes that do not answer or have newer data. You confirm that they are off, and give up
    /// their data
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', requires = "source")]
    lost: Vec<String>,
    /// If the store of the --from node is damaged: keep what is intact, and list the keys that are
    /// affected. Keys whose current value is not known are LOST
    #[arg(long, requires = "from", conflicts_with = "from_backup")]
    pub(super) salvage: bool,
    /// Recover although the cluster is a standby. You confirm that the source is gone
    #[arg(long, requires = "source")]
    end_standby: bool,
    /// Recover although the cluster was fenced or handed over. You confirm that its successor is gone
    #[arg(long, requires = "source")]
    successor_lost: bool,
    /// Act without asking for confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
    /// The output format of what is left
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: OutputFormat,
}

impl ChoiceArgs {
    /// Whether a recovery is asked for, and not only a look.
    pub(super) fn has_source(&self) -> bool {
        self.from.is_some() || self.from_backup
    }

    /// The choice that ends this bootstrap; `None` if the person only looks.
    pub(super) fn to_choice(&self, founding: FoundingId) -> Option<RecoveryChoice> {
        let mut at = RestorePointSpec::default();
        match self.at {
            Some(Point::Time(time)) => at.time = Some(format_time(time)),
            Some(Point::Revision(revision)) => at.revision = Some(revision.unsigned_abs()),
            Some(Point::Latest) | None => {}
        }
        let backup =
            self.from_backup.then_some(RecoverySource::Backup { at, timeline: self.timeline });
        let source = self.from.as_deref().map(|it| RecoverySource::Node(it.into())).or(backup)?;
        let lost = self.lost.iter().map(|it| NodeName::from(it.trim())).collect();
        Some(RecoveryChoice { founding, source, lost, salvage: self.salvage })
    }

    /// Says what the choice loses, and has the person type the cluster's name unless `-y` is given.
    pub(super) fn confirm(&self, name: &str, choice: &RecoveryChoice) -> anyhow::Result<bool> {
        let loss = match &choice.source {
            RecoverySource::Node(node) if choice.salvage => {
                format!("that never reached {node}, or are damaged there,")
            }
            RecoverySource::Node(node) => format!("that never reached {node}"),
            RecoverySource::Backup { at, .. } => match (&at.time, at.revision) {
                (Some(time), _) => format!("after {time}"),
                (None, Some(revision)) => format!("after revision {revision}"),
                (None, None) => "that the backups lack".to_owned(),
            },
        };
        println!("This ends the cluster {name} and bootstraps a new one. Writes {loss} are LOST.");
        Ok(self.yes || crate::cli::confirm_by_name(name)?)
    }

    /// A recovered cluster has only the keys, so it would accept writes beside its source or its
    /// successor (safety 52).
    pub(super) fn check_single_writer(
        &self,
        spec: &ClusterSpec,
        standby: Option<&StandbyRecord>,
        is_superseded: bool,
    ) -> Result<(), BadInput> {
        if is_superseded && !self.successor_lost {
            let what = "the cluster was fenced or handed over, and would accept writes again; if another \
                one has taken its place, delete this one, and otherwise add --successor-lost";
            return Err(BadInput(what.to_owned()));
        }
        if spec.standby.is_none() && standby.is_none() || self.end_standby {
            return Ok(());
        }
        let what = "the spec has standby or the cluster still is one, and the recovered cluster would accept writes without fencing the source; if the source serves, create the standby again, and if it is gone, add --end-standby";
        Err(BadInput(what.to_owned()))
    }
}

/// Prints what each node has.
pub(super) fn print_nodes(nodes: &[NodeRemains]) {
    let mut rows = vec![["NODE", "HOST", "LAST TERM", "LAST INDEX", "DATA"].map(str::to_owned)];
    for it in nodes {
        let number =
            |of: fn(LogEnd) -> u64| it.log_end.map_or("-".to_owned(), |it| of(it).to_string());
        let address = it.host.as_ref().map_or("", |it| &it.address);
        rows.push([
            it.node.to_string(),
            format!("{address}{}", if it.is_on_this_host() { " (this host)" } else { "" }),
            number(|it| it.term),
            number(|it| it.index),
            if it.store_damaged && it.log_end.is_some() {
                "log intact, store damaged".to_owned()
            } else {
                it.data.clone()
            },
        ]);
    }
    let lines = if nodes.iter().any(|it| it.host.is_some()) {
        align_columns(&rows)
    } else {
        let rows: Vec<_> = rows
            .into_iter()
            .map(|[node, _, term, index, data]| [node, term, index, data])
            .collect();
        align_columns(&rows)
    };
    println!("{}\n", lines.join("\n"));
}

/// The ways to go on, from the one that loses least. `command` is the command without a choice, and
/// `list` the one that lists the backups. `backup` is `None` if the spec has none. They reach at
/// least the log index `backup_index`.
pub(super) fn describe_ways(
    nodes: &[NodeRemains],
    backup: Option<&BackupStatus>,
    backup_index: Option<u64>,
    engine: Engine,
    command: &str,
    list: &str,
) -> String {
    let mut lines = vec![
        "If most nodes get their data back, the quorum returns and nothing is lost.".to_owned(),
    ];
    let unknown: Vec<_> =
        nodes.iter().filter(|it| it.unknown).map(|it| it.node.0.as_str()).collect();
    if !unknown.is_empty() {
        let names = unknown.join(" and ");
        lines.push(format!("If not, first make sure that {names} cannot serve clients."));
    }
    let lost_option = |names: &[&str]| {
        if names.is_empty() { String::new() } else { format!(" --lost {}", names.join(",")) }
    };
    let lost = lost_option(&unknown);
    let best = newest_node(nodes.iter());
    if let Some(NodeRemains { node, log_end, store_damaged, .. }) = best {
        let (salvage, damage) = match (*store_damaged, engine) {
            (false, _) => ("", ""),
            (true, Engine::Etcd) => ("", ", but may be unusable, because its store is damaged"),
            (true, _) => (" --salvage", ", and the keys that are damaged in its store"),
        };
        lines.push(match NewerBackups::find(backup.is_some(), backup_index, *log_end) {
            Some(NewerBackups::Reach(_)) => {
                "\nThe backups are newer than the data of every node that is left.".to_owned()
            }
            Some(NewerBackups::Unknown) => {
                let backups = name_of_backups(nodes.iter().map(|it| &it.node));
                let lost = lost_option(&[unknown.as_slice(), &[&backups.0]].concat());
                format!(
                    "\nThe backups may have writes that never reached {node}, which has the newest \
                     data of all nodes.\nIf `{list}` shows that they are older:\n  \
                     {command} --from {node}{salvage}{lost}"
                )
            }
            None => format!(
                "\nThe newest data that is left loses only writes that never reached {node}{damage}:\n  \
                 {command} --from {node}{salvage}{lost}"
            ),
        });
    }
    let Some(backup) = backup else {
        lines.push(
            "\nThe spec has no backup. A backup of yours can bootstrap another cluster.".into(),
        );
        return lines.join("\n");
    };
    lines.push(match &backup.restorable_until {
        Some(until) => {
            format!(
                "\nUnless `{list}` shows damage, the backups have all writes at least until {until}.\n\
                 They may lack later ones:"
            )
        }
        None => "\nIt is unknown how far the backups reach; they lose all later writes:".to_owned(),
    });
    lines.push(format!("  {command} --from-backup{lost}"));
    if let Some(timeline) = backup.timeline_without_full() {
        lines.push(format!(
            "Timeline {timeline} had no full backup yet. If it still has none, add --timeline \
             with a former one from `{list}`."
        ));
    }
    if let Some(drill) = &backup.last_drill {
        lines.push(format!("Their last drill, at {}: {}", drill.time, drill.summary));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};
    use quorate_cluster::ClusterId;
    use quorate_plan::recovery::LostCluster;

    use super::*;

    #[test]
    fn a_new_timeline_without_a_full_leads_to_the_former_ones() {
        for (timeline, has_former) in [(1, false), (2, true)] {
            let (timeline, problem) = (Some(timeline), Some("no quorum".to_owned()));
            let status = BackupStatus { problem, timeline, ..BackupStatus::default() };
            let engine = ClusterSpec::default().engine();
            let ways = describe_ways(&[], Some(&status), None, engine, "run", "list");
            assert_eq!(
                ways.contains("add --timeline with a former one from `list`"),
                has_former,
                "{ways}"
            );
            assert_eq!(status.describe().contains("the former ones"), has_former);
        }
    }

    #[test]
    fn a_damaged_store_is_salvaged_unless_an_intact_one_is_as_new() {
        let node = |name: &str, store_damaged| NodeRemains {
            log_end: Some(LogEnd { term: 2, index: 90 }),
            unknown: false,
            store_damaged,
            ..NodeRemains::only_in_pod(name.into())
        };
        let (nodes, embedded) =
            ([node("a", true), node("b", false)], ClusterSpec::default().engine());
        for (nodes, engine, expected) in [
            (&nodes[..1], embedded, "run --from a --salvage\n"),
            (&nodes[..1], Engine::Etcd, "run --from a\n"),
            (&nodes[..], embedded, "run --from b\n"),
        ] {
            let ways = describe_ways(nodes, None, None, engine, "run", "list");
            assert!(ways.contains(expected), "{ways}");
        }
    }

    #[test]
    fn each_suggested_command_is_accepted() {
        let node = |name: &str, log_end: Option<LogEnd>| NodeRemains {
            node: name.into(),
            log_end,
            unknown: log_end.is_none(),
            data: String::new(),
            store_damaged: false,
            location: Some(name.to_owned()),
            host: None,
        };
        let nodes = [node("a", Some(LogEnd { term: 2, index: 90 })), node("b", None)];
        let spec = serde_yaml::from_str("backup: {store: {path: /backups}}").unwrap();
        let from_backup = "--from-backup --lost b";
        for (backup_index, expected) in [
            (Some(90), &["--from a --lost b", from_backup][..]),
            (Some(91), &[from_backup]),
            (None, &["--from a --lost b,backup", from_backup]),
        ] {
            let ways = describe_ways(
                &nodes,
                Some(&BackupStatus::default()),
                backup_index,
                ClusterSpec::default().engine(),
                "run",
                "list",
            );
            let options: Vec<_> = ways.lines().filter_map(|it| it.strip_prefix("  run ")).collect();
            assert_eq!(options, expected);
            for options in options {
                let parser =
                    ChoiceArgs::augment_args(clap::Command::new("run").no_binary_name(true));
                let matches = parser.try_get_matches_from(options.split(' ')).unwrap();
                let choice =
                    ChoiceArgs::from_arg_matches(&matches).unwrap().to_choice(FoundingId(1));
                let cluster = LostCluster {
                    id: ClusterId(7),
                    nodes: &nodes,
                    timeline: None,
                    backup_index,
                    earlier_recoveries: 0,
                };
                assert_eq!(choice.unwrap().check(&spec, cluster).err(), None, "{options}");
            }
        }
    }
}
