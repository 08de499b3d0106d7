//! The formats in which commands print their results, and the parts of their tables.

use std::fmt::Display;

use quorate_cluster::render::caller::WARNING_PREFIX;
use quorate_cluster::yaml::to_yaml_text;
use serde::Serialize;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct OutputArg {
    /// The output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(in crate::cli) output: OutputFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::cli) enum OutputFormat {
    /// A table for people.
    Table,
    /// JSON, for scripts.
    Json,
    /// YAML, for people and scripts.
    Yaml,
}

impl OutputArg {
    /// Prints the value as JSON or YAML, or else the lines for people.
    pub(in crate::cli) fn print(
        self,
        value: &impl Serialize,
        lines: impl FnOnce() -> Vec<String>,
    ) -> anyhow::Result<()> {
        match self.output {
            OutputFormat::Table => print_lines(lines()),
            OutputFormat::Json => println!("{}", serde_json::to_string_pretty(value)?),
            OutputFormat::Yaml => print!("{}", to_yaml_text(value)?),
        }
        Ok(())
    }
}

pub(in crate::cli) fn print_lines(lines: impl IntoIterator<Item = String>) {
    lines.into_iter().for_each(|line| println!("{line}"));
}

pub(in crate::cli) fn warn_of(warnings: impl IntoIterator<Item: Display>) {
    warnings.into_iter().for_each(|warning| eprintln!("{WARNING_PREFIX}{warning}"));
}

/// The lines of a table with aligned columns. A column without a heading and without any text is left out.
pub(in crate::cli) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths = (0..N).map(|column| (column, width(column)));
    let columns: Vec<_> = widths.filter(|&(_, width)| width > 0).collect();

    let line = |row: &[String; N]| {
        let cells = columns.iter().map(|&(column, width)| format!("{:width$}", row[column]));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

pub(in crate::cli) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A number with a noun whose plural ends with an s, such as `1 key` or `2 keys`.
pub(in crate::cli) fn count(number: impl ToString, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// A number of bytes as a short text, such as `1.5 MiB`. Rounded down.
pub(in crate::cli) fn human_bytes(bytes: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match UNITS.into_iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{}.{} {unit}", bytes / size, bytes % size * 10 / size),
        None => format!("{bytes} B"),
    }
}
