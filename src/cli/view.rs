//! Turns what was observed of a cluster into the output of commands: the state of each member, and
//! tables for the terminal.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};

use crossterm::style::{Color, Stylize};
use crossterm::terminal;
use quorate_cluster::auth::AuthStatus;
use quorate_cluster::backup::BackupStatus;
use quorate_cluster::{
    Disk, ExitKind, Health, MemberId, NodeName, Observed, ObservedNode, Process, Role,
};
use quorate_plan::MemberCounts;
use quorate_plan::report::{NodeHealth, ProblemView};
use serde::Serialize;

use super::inspect::human_bytes;
use crate::local::{LastStatus, member_id_of};

/// A node and the member that it runs, as a row of the table and as JSON.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MemberView {
    pub(crate) node: String,
    pub(crate) member: Option<MemberId>,
    pub(crate) role: Option<Role>,
    pub(crate) health: &'static str,
    pub(crate) leader: bool,
    pub(crate) peer_url: Option<String>,
    pub(crate) client_urls: Vec<String>,
    /// The revision of the key-value store, when the member last answered.
    pub(crate) revision: Option<i64>,
    /// The size of its keys and their history, which counts towards the quota.
    pub(crate) bytes_in_use: Option<u64>,
    /// The same with what a defragmentation would free.
    pub(crate) file_bytes: Option<u64>,
    /// The free space on the file system of its data.
    pub(crate) free_disk_bytes: Option<u64>,
    /// Whether the node can start from the data on its disk, in one word.
    pub(crate) disk: &'static str,
    pub(crate) exit: Option<ExitView>,
    /// What is unusual about the node now, such as why it does not run. May be empty.
    pub(crate) note: String,
}

/// How a node last ended, as JSON: the reason as a fixed word, and an explanation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ExitView {
    pub(crate) kind: ExitKind,
    pub(crate) detail: String,
}

/// The state of every observed node, in the order of their names.
pub(crate) fn member_views(
    observed: &Observed,
    last_statuses: &BTreeMap<NodeName, LastStatus>,
) -> Vec<MemberView> {
    let list = observed.members.known();
    let view = |(name, node): (&NodeName, &ObservedNode)| {
        // Of a node that cannot be read, such as that of a silent host, only the address is known.
        let url = node.peer_url.as_ref().filter(|_| matches!(node.process, Process::Unknown(_)));
        let at_url = |url| list?.members.iter().find(|m| m.peer_urls.contains(url)).map(|m| m.id);
        let member = member_id_of(node).or_else(|| at_url(url?));
        let list_entry = list.and_then(|l| l.members.iter().find(|m| Some(m.id) == member));
        let last_status = last_statuses.get(name);
        let volumes = [&observed.upkeep.volumes, &observed.upkeep.idle_volumes];
        MemberView {
            node: name.0.clone(),
            member,
            role: list_entry.map(|m| m.role),
            health: node_health_word(node),
            leader: member.is_some() && list.and_then(|l| l.leader) == member,
            peer_url: node.peer_url.clone(),
            client_urls: list_entry.map(|m| m.client_urls.clone()).unwrap_or_default(),
            revision: last_status.map(|it| it.status.revision),
            bytes_in_use: last_status.map(|it| it.status.store.bytes_in_use),
            file_bytes: last_status.map(|it| it.status.store.file_bytes),
            free_disk_bytes: volumes.iter().find_map(|it| it.get(name)).map(|it| it.free_bytes),
            disk: disk_word(&node.disk),
            exit: node.exit.as_ref().map(|e| ExitView { kind: e.kind, detail: e.detail.clone() }),
            note: if observed.upkeep.defragmenting().any(|it| it == name) {
                "being defragmented, which also waits for downloads of snapshots".to_owned()
            } else {
                node_note(observed, node)
            },
        }
    };
    observed.nodes.iter().map(view).collect()
}

/// The health of a node, as the word that the table and JSON show.
fn node_health_word(node: &ObservedNode) -> &'static str {
    match NodeHealth::of(node) {
        NodeHealth::Unknown => "unknown",
        NodeHealth::Stopped => "stopped",
        NodeHealth::Starting => "preparing",
        NodeHealth::Healthy | NodeHealth::DataGone => "healthy",
        NodeHealth::NoLeader => "starting",
        NodeHealth::Stalled => "stalled",
        NodeHealth::Silent => "silent",
    }
}

/// Whether a node can start from its data, as the word that JSON shows.
fn disk_word(disk: &Disk) -> &'static str {
    match disk {
        Disk::Unknown(_) => "unknown",
        Disk::Empty => "empty",
        Disk::Holds(_) => "holds",
        Disk::Stale { .. } => "stale",
        Disk::Foreign(_) => "foreign",
        Disk::Damaged { .. } => "damaged",
    }
}

/// What is unusual about a node now, separated by semicolons. Empty if it just runs.
fn node_note(observed: &Observed, node: &ObservedNode) -> String {
    let mut notes = Vec::new();
    if node.data_gone {
        notes.push("its data dir was deleted under it".to_owned());
    }
    if let Health::Stalled { may_need_snapshot, .. } = node.health {
        let or_snapshot = if may_need_snapshot { ", unless it is getting a snapshot" } else { "" };
        notes.push(format!("answers, but stores no entries: check its disk{or_snapshot}"));
    }
    match &node.process {
        Process::Running { supervised: false } => {
            notes.push("runs without its supervisor".to_owned());
        }
        Process::Unknown(why) => notes.push(why.clone()),
        _ => {}
    }
    match &node.disk {
        Disk::Unknown(why) | Disk::Foreign(why) => notes.push(why.clone()),
        Disk::Stale { log } => {
            notes.push(format!("holds outdated data of member {}", log.member));
        }
        Disk::Damaged { .. } => notes.push("its log cannot be read".to_owned()),
        Disk::Empty | Disk::Holds(_) => {}
    }
    if let Some(exit) = node.exit.as_ref().filter(|e| e.kind != ExitKind::Clean) {
        notes.push(format!("{}: {}", exit.kind, exit.detail));
    }
    if let Some(since) = node.unhealthy_since.filter(|_| observed.members.known().is_some()) {
        let seconds = observed.now.since(since) / 1000;
        if seconds > 0 {
            notes.push(format!("not healthy for {seconds} s"));
        }
    }
    if node.outdated {
        notes.push("restarts soon with a changed configuration".to_owned());
    }
    notes.dedup();
    notes.join("; ")
}

/// The lines of a table with one row for each member. The first line is the header, and a star
/// marks the leader.
pub(crate) fn member_table(members: &[MemberView]) -> Vec<String> {
    let header = ["  NODE", "MEMBER", "ROLE", "HEALTH", "REVISION", "SIZE", "NOW"];
    let mut rows = vec![header.map(str::to_owned)];
    for m in members {
        let star = if m.leader { "* " } else { "  " };
        rows.push([
            format!("{star}{}", m.node),
            m.member.map_or_else(|| "-".to_owned(), |id| id.to_string()),
            m.role.map_or("-", role_word).to_owned(),
            m.health.to_owned(),
            m.revision.map_or_else(|| "-".to_owned(), |r| r.to_string()),
            m.bytes_in_use.map_or_else(|| "-".to_owned(), human_bytes),
            m.note.clone(),
        ]);
    }
    align_columns(&rows)
}

/// A line whose text begins in the same column as that of all other labels.
pub(crate) fn labelled(label: &str, text: &str) -> String {
    format!("{:11} {text}", format!("{label}:"))
}

/// The word before a problem, and its text. A consequence begins with its title, because the first
/// line of the status names only its cause.
pub(super) fn label_and_cause(problem: &ProblemView) -> (&'static str, String) {
    match problem.caused_by {
        Some(_) => ("effect", format!("{}: {}", problem.title, problem.cause)),
        None => (problem.severity.word(), problem.cause.clone()),
    }
}

/// The lines of a problem: its cause, its remedies and its runbook. Each command has a line of its
/// own, so that it can be copied.
pub(crate) fn problem_lines(problem: &ProblemView) -> Vec<String> {
    let (label, cause) = label_and_cause(problem);
    let mut lines = vec![labelled(label, &cause)];
    for remedy in &problem.remedies {
        lines.push(labelled("  remedy", &remedy.text));
        lines.extend(remedy.command.iter().map(|it| format!("{:14}{it}", "")));
    }
    lines.push(labelled("  runbook", &format!("{} ({})", problem.runbook, problem.reason)));
    lines
}

/// Turns the rows of a table into lines of text in which the columns are aligned.
pub(crate) fn align_columns<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    let width = |column: usize| rows.iter().map(|r| r[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<_> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(c, w)| format!("{c:w$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Wraps words into lines of at most `width` characters. The first line begins with `first`, and
/// the others are indented by its length. A word that is longer than a line gets a line of its own.
/// The items of `words` are never divided, even if they contain spaces.
pub(crate) fn wrap_words<'a>(
    first: &str,
    words: impl Iterator<Item = &'a str>,
    width: usize,
) -> Vec<String> {
    let blank = " ".repeat(first.chars().count());
    let mut lines = Vec::new();
    let mut line = first.to_owned();
    let mut is_begun = false;
    for word in words {
        if is_begun && line.chars().count() + 1 + word.chars().count() > width {
            lines.push(std::mem::replace(&mut line, blank.clone()));
        } else if is_begun {
            line.push(' ');
        }
        line.push_str(word);
        is_begun = true;
    }
    lines.push(line);
    lines
}

/// The width, in columns, of the terminal to which standard output goes. `None` if it goes to a
/// file or a pipe.
pub(crate) fn terminal_width() -> Option<usize> {
    if !stdout().is_terminal() {
        return None;
    }
    // Some terminals report a width of 0, because they do not know their size.
    let columns = terminal::size().map_or(0, |(columns, _)| usize::from(columns));
    Some(if columns == 0 { 80 } else { columns })
}

/// Whether to print in colour: standard output is a terminal that supports colours, and the user
/// has not set `NO_COLOR` (<https://no-color.org>).
pub(crate) fn has_colours() -> bool {
    let is = |name, value: &str| std::env::var(name).is_ok_and(|it| it == value);
    let refused = std::env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty());
    stdout().is_terminal() && !refused && !is("TERM", "dumb")
}

/// Colours one word in a line of [`table`], the one in the column HEALTH: green, yellow or red.
/// `header` is the first line of the table, and shows where that column begins.
pub(crate) fn colour_health(header: &str, line: &str) -> String {
    let start = header.find("HEALTH").unwrap_or(line.len());
    let Some((before, rest)) = line.split_at_checked(start) else { return line.to_owned() };
    let (word, rest) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
    let colour = match word {
        "healthy" => Color::DarkGreen,
        "starting" | "preparing" => Color::DarkYellow,
        "silent" | "stalled" | "stopped" | "unknown" => Color::DarkRed,
        _ => return line.to_owned(),
    };
    format!("{before}{}{rest}", word.with(colour).bold())
}

fn role_word(role: Role) -> &'static str {
    match role {
        Role::Voter => "voter",
        Role::Learner => "learner",
    }
}

/// The line that `quorate up` prints when the cluster has reached its desired state.
pub(crate) fn ready_sentence(counts: MemberCounts, members: &[MemberView]) -> String {
    let leader = members.iter().find(|m| m.leader).map_or("none", |m| m.node.as_str());
    format!(
        "ready: {} of {} voters healthy, quorum {}, leader {leader}",
        counts.healthy, counts.voters, counts.quorum
    )
}

/// The state of a cluster's users and backups, as lines with their labels.
pub(super) fn security_lines(
    auth: Option<&AuthStatus>,
    backup: Option<&BackupStatus>,
) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(AuthStatus { enabled, phase, users, roles, problem, .. }) = auth {
        let switch = if *enabled { "enabled" } else { "disabled" };
        let problem = problem.as_ref().map(|it| format!("; {it}")).unwrap_or_default();
        let (users, roles) = (users.len(), roles.len());
        lines.push((
            "auth",
            format!("{switch} ({phase:?}); users: {users}, roles: {roles}{problem}"),
        ));
    }
    if let Some(it) = backup {
        lines.extend(it.founded_empty.clone().map(|it| ("WARNING", it)));
        lines.push(("backup", it.describe()));
        for (label, event) in [
            ("last full", &it.last_full),
            ("last drill", &it.last_drill),
            ("last gap", &it.last_gap),
        ] {
            lines.extend(
                event.as_ref().map(|it| (label, format!("{:.19}Z, {}", it.time, it.summary))),
            );
        }
    }
    lines
}
