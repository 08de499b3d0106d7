//! Words the ways to recover a cluster, from what its nodes and its backups have.

use quorate_cluster::backup::BackupStatus;
use quorate_cluster::spec::Engine;
use quorate_plan::recovery::{NewerBackups, NodeRemains, name_of_backups, newest_node};

/// The ways to go on, from the one that loses least. `command` is the command without a choice, and
/// `list` the one that lists the backups. `backup` is `None` if the spec has none. They reach at
/// least the log index `backup_index`.
pub(crate) fn describe_ways(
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
    use quorate_cluster::LogEnd;
    use quorate_cluster::spec::ClusterSpec;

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
}
