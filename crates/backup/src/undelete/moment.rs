//! Searches the backups for the moment at which a deletion began.

use std::cmp::Reverse;
use std::collections::HashSet;

use quorate_cluster::Timestamp;
use quorate_engine::mvcc::Record;
use quorate_io::clock::Clock;

use crate::{BackupError, Catalog, Reader, Result};

/// The search begins with the last full that is this old, because weeks of changes take long to read.
const FIRST_SEARCH_MILLIS: u64 = 86_400_000;
/// A script that deletes key by key pauses for less than this.
const MAX_PAUSE_MILLIS: u64 = 10_000;
/// How many other deletions are offered.
pub(super) const MAX_OTHERS: usize = 5;

/// The deletion of a namespace, or of keys in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// Its first revision.
    pub revision: i64,
    /// When the job received that revision; `None` if it is only in a full.
    pub time: Option<Timestamp>,
    /// The number of deleted keys; `None` for a namespace.
    pub keys: Option<usize>,
}

impl Deletion {
    /// The last revision at which nothing was deleted yet.
    pub fn revision_before(&self) -> i64 {
        self.revision - 1
    }

    fn followed_by(self, next: Deletion) -> Deletion {
        Deletion { keys: self.keys.zip(next.keys).map(|(sum, more)| sum + more), ..self }
    }
}

/// The result of a search.
#[derive(Debug)]
pub struct Moment {
    /// The deletion that is most likely meant.
    pub deletion: Deletion,
    /// Some others in the part of the backups that was searched, ascending.
    pub others: Vec<Deletion>,
    /// Whether the deletion is not the last one, or may be only the end of a larger one.
    pub is_ambiguous: bool,
    /// The deletions that came just before it, as one, if they are large enough to be its first half.
    pub lead_up: Option<Deletion>,
    /// Why the result may not be what the user expects.
    pub warnings: Vec<String>,
}

/// Calls `search_from` with the revisions of ever older fulls, until it finds a deletion after one.
/// Each attempt goes twice as far back, so all together read the changes about twice.
pub(super) fn search(
    catalog: &Catalog,
    mut search_from: impl FnMut(i64) -> Result<Option<Moment>>,
) -> Result<Option<Moment>> {
    let (fulls, now) = (&catalog.fulls, Clock.now());
    let is_old = |time: Timestamp| now.since(time) >= FIRST_SEARCH_MILLIS;
    let (mut index, mut found) = (fulls.iter().rposition(|it| is_old(it.time)).unwrap_or(0), None);
    while let Some(full) = fulls.get(index) {
        found = search_from(full.revision)?;
        if index == 0 || found.as_ref().is_some_and(|it| it.deletion.revision > full.revision) {
            break;
        }
        index = index.saturating_sub(fulls.len() - index);
    }
    refuse_if_incomplete(catalog, found.as_ref().map(|it| it.deletion))?;
    Ok(found)
}

/// What is missing after a deletion may have a later one.
fn refuse_if_incomplete(catalog: &Catalog, found: Option<Deletion>) -> Result<()> {
    let (ranges, problems) = (catalog.ranges(), catalog.problems());
    let unknown = found.map_or(0, |it| it.revision)..catalog.last_revision();
    let mut ends = ranges.iter().map(|it| it.last_revision).chain(ranges.is_empty().then_some(0));
    let Some(end) = ends.rfind(|it| unknown.contains(it)) else { return Ok(()) };
    let cause = problems.first().map_or("they have a gap", String::as_str);
    let advice = found.map_or_else(
        || "give --at with a time before the deletion".to_owned(),
        |it| format!("to undo the deletion before that, give --at {}", it.revision_before()),
    );
    Err(BackupError::Invalid(format!(
        "the backups do not show what was deleted after revision {end}: {cause}; {advice}; see \
         `quorate backup list`"
    )))
}

pub(super) fn find_for_prefix(reader: &Reader<'_>, prefix: &[u8]) -> Result<Moment> {
    let found = search(&reader.catalog, |first| {
        let mut deletions = PrefixDeletions { first, ..PrefixDeletions::default() };
        reader.read_history_from(first, |record, time| {
            if record.kv.key.starts_with(prefix) {
                deletions.visit(record, time);
            }
        })?;
        Ok(deletions.finish())
    })?;
    found.ok_or_else(|| {
        BackupError::Invalid(
            "the backups show no deletion with this prefix, except of keys with leases; check the \
             prefix with `quorate backup find --prefix`, or give --at"
                .to_owned(),
        )
    })
}

/// Groups the deleted keys of a prefix into deletions, and chooses the last one that has at least
/// half as many keys as the largest. Applications delete single keys all the time, so the very last
/// one is often not the accident.
///
/// A deletion goes on until a key is created, nothing is deleted for [`MAX_PAUSE_MILLIS`], or a
/// single revision deletes more than all of it. Keys with leases come and go, and do not count.
#[derive(Default)]
struct PrefixDeletions {
    /// Nothing before this revision can be restored.
    first: i64,
    leased_keys: HashSet<Box<[u8]>>,
    /// The deletions of the revision that is being read.
    revision: Option<Deletion>,
    /// The deletion that may go on.
    open: Option<Deletion>,
    /// When a key was last deleted.
    last_time: Option<Timestamp>,
    /// The deletions that came before the open one without a pause, as one.
    lead_up: Option<Deletion>,
    /// With its lead-up.
    chosen: Option<(Deletion, Option<Deletion>)>,
    last: Option<Deletion>,
    /// The largest first.
    largest: Vec<Deletion>,
}

impl PrefixDeletions {
    fn visit(&mut self, record: &Record, time: Option<Timestamp>) {
        let (kv, revision) = (&record.kv, record.revision.main);
        if self.revision.is_some_and(|it| it.revision != revision) {
            self.end_revision();
        }
        if !record.tombstone && kv.lease != 0 {
            self.leased_keys.insert(kv.key[..].into());
            return;
        }
        let had_lease = self.leased_keys.remove(&kv.key[..]);
        if record.tombstone && !had_lease && revision > self.first {
            let deletion = self.revision.get_or_insert(Deletion { revision, time, keys: None });
            *deletion.keys.get_or_insert(0) += 1;
        } else if !record.tombstone && kv.version == 1 {
            self.end_deletion();
        }
    }

    fn end_revision(&mut self) {
        let Some(next) = self.revision.take() else { return };
        let times = next.time.zip(std::mem::replace(&mut self.last_time, next.time));
        let has_paused = times.is_some_and(|(now, last)| now.since(last) >= MAX_PAUSE_MILLIS);
        if let Some(open) = self.open.filter(|it| !has_paused && next.keys <= it.keys) {
            self.open = Some(open.followed_by(next));
            return;
        }
        self.end_deletion();
        self.lead_up.take_if(|_| has_paused);
        self.open = Some(next);
    }

    fn end_deletion(&mut self) {
        let Some(deletion) = self.open.take() else { return };
        self.largest.push(deletion);
        self.largest.sort_by_key(|it| Reverse((it.keys, it.revision)));
        self.largest.truncate(MAX_OTHERS);
        if deletion.keys.map(|it| 2 * it) >= self.largest[0].keys {
            self.chosen = Some((deletion, self.lead_up));
        }
        self.lead_up = Some(self.lead_up.map_or(deletion, |it| it.followed_by(deletion)));
        self.last = Some(deletion);
    }

    fn finish(mut self) -> Option<Moment> {
        self.end_revision();
        self.end_deletion();
        let ((deletion, lead_up), mut others) = (self.chosen?, self.largest);
        others.extend(self.last);
        others.retain(|it| *it != deletion);
        others.sort_by_key(|it| it.revision);
        others.dedup();
        let warning = lead_up.map(|it| {
            let revision = it.revision_before();
            format!("keys were deleted just before too; to bring all back, give --at {revision}")
        });
        let warnings = warning.into_iter().collect();
        let lead_up = lead_up.filter(|it| it.keys.map(|it| 2 * it) >= deletion.keys);
        let is_ambiguous = self.last != Some(deletion) || lead_up.is_some();
        Some(Moment { deletion, others, is_ambiguous, lead_up, warnings })
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::mvcc::Revision;
    use quorate_io::proto::mvccpb::KeyValue;

    use super::*;

    /// Each word is a revision, from 1 on: `-ab` deletes the keys a and b, `+a` creates a key, `=a`
    /// updates it, `~a` creates it with a lease, and `.` is a pause.
    fn choose(history: &str) -> Option<(i64, usize, bool)> {
        let (mut deletions, mut time) = (PrefixDeletions::default(), Timestamp(0));
        for (main, word) in (1..).zip(history.split(' ')) {
            let (change, keys) = word.split_at(1);
            time.0 += if change == "." { MAX_PAUSE_MILLIS } else { 1 };
            for (sub, key) in (0..).zip(keys.bytes()) {
                let (version, lease) = (1 + i64::from(change == "="), i64::from(change == "~"));
                let kv = KeyValue { key: vec![key].into(), version, lease, ..KeyValue::default() };
                let (revision, tombstone) = (Revision { main, sub }, change == "-");
                deletions.visit(&Record { revision, kv, tombstone }, Some(time));
            }
        }
        let Moment { deletion, is_ambiguous, .. } = deletions.finish()?;
        Some((deletion.revision, deletion.keys?, is_ambiguous))
    }

    #[test]
    fn the_last_large_deletion_of_a_prefix_is_chosen() {
        for (history, expected) in [
            ("+a ~b -b", None),
            ("-a -b =z -c", Some((1, 3, false))),
            ("-a -bcd", Some((2, 3, false))),
            ("-a . -b -c", Some((3, 2, false))),
            ("-abc +a +b", Some((1, 3, false))),
            ("-abc +a +b . -ab", Some((5, 2, false))),
            ("-ab -cde", Some((2, 3, true))),
            ("-a -b +x -c -d", Some((4, 2, true))),
            ("-abc ~l -l", Some((1, 3, false))),
            ("-abc +x -x", Some((1, 3, true))),
        ] {
            assert_eq!(choose(history), expected, "{history}");
        }
    }
}
