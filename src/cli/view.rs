//! Lays out what commands print of a cluster: its members, its problems, and tables for the terminal.

use std::io::{IsTerminal, stdin, stdout};

use crossterm::style::{Color, Stylize};
use crossterm::terminal;
use quorate_cluster::Role;
use quorate_cluster::auth::AuthStatus;
use quorate_cluster::backup::BackupStatus;
use quorate_plan::MemberCounts;
use quorate_plan::report::ProblemView;

use super::inspect::human_bytes;
use crate::access::MemberView;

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

/// Whether standard input is a terminal of which this process is in the foreground. In the background,
/// reading it or changing its modes would stop the process.
pub(crate) fn has_keyboard() -> bool {
    rustix::termios::tcgetpgrp(stdin()).is_ok_and(|it| it == rustix::process::getpgrp())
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
