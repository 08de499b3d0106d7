//! The answer of `quorate top`, which is the same for all sources. Its fields are the keys of `-o json`.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::Status;
use quorate_io::proto::quoratepb::{Amounts, KeyUsage, UsageRow};
use serde::Serialize;

use super::clients::ClientLoad;
use crate::visible_text::escape;

/// What fills a store, and who loads it. All names are escaped, and what is unknown is `None`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub(crate) source: SizeSource,
    /// The member whose keys were summed.
    pub(crate) member: Option<String>,
    pub(crate) prefix: String,
    /// The characters after which a prefix ends.
    pub(crate) separators: String,
    /// The revision of the sizes.
    pub(crate) revision: i64,
    pub(crate) bytes_in_use: Option<u64>,
    /// The size with unused space, which is what etcd compares with its quota.
    pub(crate) file_bytes: Option<u64>,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) alarms: BTreeSet<&'static str>,
    /// The time in which the writes were counted. A file has those of its whole history instead.
    pub(crate) interval_seconds: Option<f64>,
    pub(crate) total: Usage,
    /// The largest first.
    pub(crate) prefixes: Vec<Row>,
    /// The keys that are in none of `prefixes`.
    pub(crate) other: Usage,
    pub(crate) most_written: Vec<Row>,
    /// The heaviest first.
    pub(crate) clients: Option<Vec<ClientLoad>>,
    /// What this source should have told and did not, each with its reason.
    pub(crate) warnings: Vec<String>,
}

/// Where the sizes come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum SizeSource {
    /// A member of Quorate's engine has summed them just now.
    Member,
    /// A snapshot that was downloaded at the start.
    Snapshot,
    File,
}

/// A prefix, or a single key.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) is_key: bool,
    #[serde(flatten)]
    pub(crate) usage: Usage,
}

/// The amounts of `quoratepb.Amounts`, and their rates.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    pub(crate) live_bytes: u64,
    pub(crate) history_bytes: u64,
    pub(crate) writes: Option<u64>,
    pub(crate) written_bytes: Option<u64>,
    pub(crate) writes_per_second: Option<f64>,
    pub(crate) written_bytes_per_second: Option<f64>,
}

impl Report {
    /// `interval` is the time in which the writes of `sums` were counted, if they were.
    pub(super) fn new(
        source: SizeSource,
        prefix: &[u8],
        sums: KeyUsage,
        interval: Option<Duration>,
    ) -> Report {
        let has_writes = interval.is_some() || source == SizeSource::File;
        let usage = |amounts: Option<Amounts>| {
            let amounts = amounts.unwrap_or_default();
            Usage {
                keys: amounts.keys,
                live_bytes: amounts.live_bytes,
                history_bytes: amounts.history_bytes,
                writes: has_writes.then_some(amounts.writes),
                written_bytes: has_writes.then_some(amounts.written_bytes),
                writes_per_second: interval.map(|it| per_second(amounts.writes, it)),
                written_bytes_per_second: interval.map(|it| per_second(amounts.written_bytes, it)),
            }
        };
        let row = |it: UsageRow| Row {
            name: escape(&it.name),
            is_key: it.is_key,
            usage: usage(it.amounts),
        };
        Report {
            source,
            member: None,
            prefix: escape(prefix),
            separators: escape(&sums.separators),
            revision: sums.revision,
            bytes_in_use: None,
            file_bytes: None,
            quota_bytes: None,
            alarms: BTreeSet::new(),
            interval_seconds: interval.map(|it| it.as_secs_f64()),
            total: usage(sums.total),
            prefixes: sums.rows.into_iter().map(row).collect(),
            other: usage(sums.other),
            most_written: sums.most_written.into_iter().map(row).collect(),
            clients: None,
            warnings: Vec::new(),
        }
    }

    /// Adds what the member, whose keys were summed, says about its store.
    pub(super) fn add_status(&mut self, member: &str, status: &Status) {
        let store = &status.store;
        self.member = Some(member.to_owned());
        self.bytes_in_use = Some(store.bytes_in_use);
        self.file_bytes = Some(store.file_bytes);
        self.quota_bytes = store.quota_bytes.filter(|it| *it != u64::MAX);
        let alarms = store.alarms.iter();
        self.alarms =
            alarms.map(|it| if it.is_corrupt() { "CORRUPT" } else { "NOSPACE" }).collect();
        if status.leader.is_none() {
            self.warnings.push(format!("{member} has no leader, so it may lack the last writes"));
        }
    }
}

/// The rate, to two decimal places.
#[expect(clippy::cast_precision_loss, reason = "a rate needs only a few digits")]
pub(super) fn per_second(count: u64, interval: Duration) -> f64 {
    (count as f64 / interval.max(Duration::from_millis(1)).as_secs_f64() * 100.0).round() / 100.0
}
