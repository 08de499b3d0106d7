//! Lays out a report as tables. Names of keys are in the last column, because they can have any length.

use crate::cli::prelude::*;
use crate::cli::terminal::view::wrap_words;
use crate::top::{ClientLoad, Report, Row, SizeSource, Usage};

const USUAL_SEPARATORS: [char; 5] = [':', '|', '.', '_', '-'];
const DEFAULT_ROWS: u16 = 20;
const MOST_WRITTEN_ROWS: u16 = 5;
/// The lines of a screen that are no rows: the summary, a warning, headings, sums and gaps.
const FRAME_LINES: u16 = 12;
/// A line that is too long keeps this many characters of its end, where keys differ most.
const KEPT_END_CHARS: usize = 14;

/// The most rows of each table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) prefixes: u16,
    most_written: u16,
    clients: u16,
}

impl Layout {
    pub(super) fn whole(rows: Option<u16>) -> Layout {
        let rows = rows.unwrap_or(DEFAULT_ROWS);
        Layout { prefixes: rows, most_written: rows.min(MOST_WRITTEN_ROWS), clients: rows }
    }

    /// Shares the lines of a screen among the tables, unless a number of rows is given.
    pub(super) fn fitting(rows: Option<u16>, height: u16) -> Layout {
        if rows.is_some() {
            return Layout::whole(rows);
        }
        let rows = height.saturating_sub(FRAME_LINES).clamp(5, 200);
        let (most_written, clients) = ((rows / 5).min(MOST_WRITTEN_ROWS), rows / 4);
        Layout { prefixes: rows - most_written - clients, most_written, clients }
    }
}

/// For a screen of this width, the warnings are included, and no line is longer.
pub(super) fn lines(report: &Report, layout: Layout, width: Option<usize>) -> Vec<String> {
    let mut lines = summary(report).to_vec();
    if let Some(width) = width {
        for warning in &report.warnings {
            lines.extend(wrap_words("warning: ", warning.split(' '), width.saturating_sub(1)));
        }
    }
    let clients = report.clients.as_deref().unwrap_or_default();
    let tables =
        [prefixes(report), most_written(report, layout), client_table(clients, layout.clients)];
    for table in tables.into_iter().filter(|it| !it.is_empty()) {
        lines.push(String::new());
        lines.extend(table);
    }
    lines.into_iter().map(|it| shorten(it, width.unwrap_or(usize::MAX))).collect()
}

fn summary(report: &Report) -> [String; 2] {
    let (in_use, file) = (report.bytes_in_use.map(human_bytes), report.file_bytes.map(human_bytes));
    let mut store: Vec<_> = in_use.iter().map(|it| format!("{it} in use")).collect();
    // Only etcd's quota counts the unused space of its file.
    store.extend(
        file.filter(|_| report.source != SizeSource::Member).map(|size| format!("file of {size}")),
    );
    store.extend(report.quota_bytes.map(|it| format!("quota of {}", human_bytes(it))));
    store.extend(report.alarms.iter().map(|it| format!("alarm {it}")));

    let (member, revision) = (report.member.as_deref().unwrap_or_default(), report.revision);
    let sizes = match report.source {
        SizeSource::Member => format!("sizes of {member} at revision {revision}"),
        SizeSource::Snapshot => format!("sizes from a snapshot of {member} at revision {revision}"),
        SizeSource::File => {
            format!("sizes at revision {revision}; writes since the last compaction")
        }
    };
    let rates = report.interval_seconds.map(|it| format!("; rates over {it:.1} s"));
    [store.join(", "), sizes + &rates.unwrap_or_default()]
}

fn prefixes(report: &Report) -> Vec<String> {
    let is_empty = |it: &Usage| it.live_bytes + it.history_bytes + it.writes.unwrap_or(0) == 0;
    if is_empty(&report.total) {
        return vec![match report.prefix.as_str() {
            "" => "There are no keys.".to_owned(),
            prefix => format!("No key begins with {prefix}"),
        }];
    }
    let row = |it: &Usage, name: String| {
        let (live, history) = (human_bytes(it.live_bytes), human_bytes(it.history_bytes));
        [it.keys.to_string(), live, history, writes(it), name]
    };
    let heading = ["KEYS", "LIVE", "HISTORY", writes_headings(report)[0], "PREFIX"];
    let mut rows = vec![heading.map(str::to_owned)];
    rows.extend(report.prefixes.iter().map(|it| row(&it.usage, label(it, report))));
    if !is_empty(&report.other) {
        rows.push(row(&report.other, "(all others)".to_owned()));
    }
    if rows.len() > 2 {
        rows.push(row(&report.total, "(in total)".to_owned()));
    }
    align_numbers(rows).into_iter().chain(separator_hint(report)).collect()
}

/// If most bytes are in keys that have no row, and the rows are single keys with a usual separator, the
/// option that would group them.
fn separator_hint(report: &Report) -> Option<String> {
    let names = report.prefixes.iter().filter(|it| it.is_key);
    let names: Vec<_> = names.filter_map(|it| it.name.strip_prefix(&report.prefix)).collect();
    let is_common = |it: &char| {
        !report.separators.contains(*it)
            && 2 * names.iter().filter(|name| name.contains(*it)).count() > report.prefixes.len()
    };
    let separator = USUAL_SEPARATORS.into_iter().find(is_common)?;
    (report.other.live_bytes > report.total.live_bytes / 2).then(|| {
        format!("To group these keys, add --separators '{}{separator}'", report.separators)
    })
}

/// A name that ends with a separator is a prefix, and any other one a key, unless the label says
/// otherwise. No name has a space, so none can be taken for such a remark.
fn label(row: &Row, report: &Report) -> String {
    let is_separator =
        |it: char| it != '\\' && !it.is_alphanumeric() && report.separators.contains(it);
    match (row.is_key, row.name.ends_with(is_separator)) {
        (true, true) => format!("{} (one key)", row.name),
        (false, false) => format!("{} (a prefix)", row.name),
        _ => row.name.clone(),
    }
}

fn most_written(report: &Report, layout: Layout) -> Vec<String> {
    let mut keys: Vec<_> = report.most_written.iter().take(layout.most_written.into()).collect();
    // A key with few but large writes must not be hidden by those with many small ones.
    let heaviest = report.most_written.iter().rev().max_by_key(|it| it.usage.written_bytes);
    let Some(heaviest) = heaviest else { return Vec::new() };
    if keys.len() > 1 && keys.iter().all(|it| it.name != heaviest.name) {
        keys.pop();
        keys.push(heaviest);
    }
    let [count, size] = writes_headings(report);
    let mut rows = vec![[count, size, "MOST WRITTEN KEY"].map(str::to_owned)];
    rows.extend(keys.into_iter().map(|Row { name, usage, .. }| {
        let total = || human_bytes(usage.written_bytes.unwrap_or(0));
        [writes(usage), usage.written_bytes_per_second.map_or_else(total, byte_rate), name.clone()]
    }));
    align_numbers(rows)
}

fn client_table(clients: &[ClientLoad], max_rows: u16) -> Vec<String> {
    if clients.is_empty() {
        return Vec::new();
    }
    let heading = ["CALLS/S", "RECEIVED/S", "SENT/S", "WATCHES", "CLIENT"];
    let mut rows = vec![heading.map(str::to_owned)];
    rows.extend(clients.iter().take(max_rows.into()).map(|it| {
        let user = if it.user.is_empty() { String::new() } else { format!(" as {}", it.user) };
        [
            rate(it.calls_per_second),
            byte_rate(it.received_bytes_per_second),
            byte_rate(it.sent_bytes_per_second),
            it.watches.to_string(),
            format!("{}{user}", it.address),
        ]
    }));
    let mut lines = align_numbers(rows);
    if let hidden @ 1.. = clients.len().saturating_sub(max_rows.into()) {
        lines.push(format!("and {hidden} more, which -o json lists"));
    }
    lines
}

fn writes_headings(report: &Report) -> [&'static str; 2] {
    if report.source == SizeSource::File {
        ["WRITES", "WRITTEN"]
    } else {
        ["WRITES/S", "WRITTEN/S"]
    }
}

fn writes(usage: &Usage) -> String {
    let count = || usage.writes.map_or_else(|| "?".to_owned(), |it| it.to_string());
    usage.writes_per_second.map_or_else(count, rate)
}

fn rate(per_second: f64) -> String {
    let decimals = usize::from(per_second > 0.0 && per_second < 10.0);
    format!("{per_second:.decimals$}")
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate is not negative"
)]
fn byte_rate(per_second: f64) -> String {
    human_bytes(per_second.round() as u64)
}

/// Aligns all columns but the last one to the right.
fn align_numbers<const N: usize>(mut rows: Vec<[String; N]>) -> Vec<String> {
    for column in 0..N - 1 {
        let width = rows.iter().map(|it| it[column].len()).max().unwrap_or(0);
        for row in &mut rows {
            row[column] = format!("{:>width$}", row[column]);
        }
    }
    rows.iter().map(|it| it.join("  ")).collect()
}

fn shorten(line: String, width: usize) -> String {
    let length = line.chars().count();
    if length < width || width < 2 * KEPT_END_CHARS {
        return line;
    }
    let (start, end) = (line.chars(), line.chars().skip(length - KEPT_END_CHARS));
    start.take(width - KEPT_END_CHARS - 2).chain(['…']).chain(end).collect()
}
