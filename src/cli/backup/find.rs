//! The command `quorate backup find`, which lists the archived changes of keys.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_backup::{Reader, format_time};
use quorate_cluster::Timestamp;
use quorate_engine::mvcc::Record;
use quorate_io::proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::args::{KeyArgs, KeyFormat, StoreArgs, TimelineArgs};
use super::{print_reach, print_warnings, run_interruptibly};
use crate::cli::prelude::*;

/// List when a key was written and deleted
///
/// Reads all archived changes of the cluster. Changes that are only in a full backup have no time.
/// To undo a change, give the revision before it to `quorate backup get --at`. For a deletion, use
/// `quorate backup undelete`.
#[derive(clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    keys: KeyArgs,
    /// The output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: KeyFormat,
    #[command(flatten)]
    timelines: TimelineArgs,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

pub(super) fn run(args: Args) -> Result<ExitCode> {
    let (archive, _scratch) = args.store.open(&[])?;
    run_interruptibly(move |bar| {
        let (mut has_found, mut is_complete) = (false, true);
        for catalog in args.timelines.of_one_cluster(&archive)? {
            let (timeline, mut warnings) = (catalog.timeline.number, catalog.problems());
            warnings.extend(catalog.ranges().windows(2).map(|it| {
                let (after, until) = (it[0].last_revision, it[1].first_revision);
                format!(
                    "timeline {timeline} may lack changes between revisions {after} and {until}"
                )
            }));
            print_warnings(bar, &warnings);
            print_reach(bar, &catalog);
            is_complete &= warnings.is_empty();
            let reader = Reader { archive: &archive, catalog, progress: &|it| bar.set_message(it) };
            reader.read_history(|record, time| {
                if args.keys.matches(&record.kv.key) {
                    let is_first = !std::mem::replace(&mut has_found, true);
                    bar.suspend(|| print_change(args.output, is_first, timeline, record, time));
                }
            })?;
        }
        ensure!(
            has_found || is_complete,
            "the intact backups have no such key; it may be in what the warnings name"
        );
        ensure!(has_found, "the backups have no such key; for the beginning of keys, add --prefix");
        Ok(ExitCode::SUCCESS)
    })
}

fn print_change(
    format: KeyFormat,
    is_first: bool,
    timeline: u32,
    record: &Record,
    time: Option<Timestamp>,
) {
    if format == KeyFormat::Json {
        let mut line = to_json(&record.kv);
        line["timeline"] = timeline.into();
        line["time"] = json!(time);
        line["deleted"] = record.tombstone.into();
        return println!("{line}");
    }
    if is_first {
        println!("TIMELINE  REVISION    TIME                      CHANGE          KEY");
    }
    let (revision, key) = (record.revision.main, printable_line(&record.kv.key));
    let time = time.map_or_else(|| "-".to_owned(), format_time);
    let size = human_bytes(record.kv.value.len() as u64);
    let change = if record.tombstone { "delete".to_owned() } else { format!("put {size}") };
    println!("{timeline:<8}  {revision:<10}  {time:<24}  {change:<14}  {key}");
}

pub(super) fn to_json(kv: &KeyValue) -> Value {
    json!({
        "key": BASE64_STANDARD.encode(&kv.key),
        "value": BASE64_STANDARD.encode(&kv.value),
        "revision": kv.mod_revision,
        "createRevision": kv.create_revision,
        "version": kv.version,
        "lease": format!("{:x}", kv.lease),
    })
}

/// Text as it is, and anything else with escapes.
pub(super) fn printable(bytes: &[u8]) -> String {
    let is_unprintable = |it: char| it.is_control() && !matches!(it, '\n' | '\t');
    let text = str::from_utf8(bytes).ok().filter(|it| !it.contains(is_unprintable));
    text.map_or_else(|| bytes.escape_ascii().to_string(), str::to_owned)
}

/// As [`printable`], but on one line, so that a key in a list cannot pass for several.
pub(super) fn printable_line(bytes: &[u8]) -> String {
    if bytes.contains(&b'\n') { bytes.escape_ascii().to_string() } else { printable(bytes) }
}
