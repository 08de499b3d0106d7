//! Reads a whole log: its state, where it ends, and whether it is damaged.
//!
//! It never writes: a damaged log is left unchanged.

use std::path::Path;
use std::sync::Arc;

use super::record::{RecordHeader, RecordKind};
use super::record_reader::{RecordReader, RecordResult};
use super::replay::ReplayedState;
use super::segment::{FIRST_RECORD_OFFSET, Segment, list_files, segment_path};
use super::{LogDefect, LogError, LogReport, MemberIds};

/// A log that was read from its beginning to its end.
pub(super) struct ScannedLog {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) replayed: ReplayedState,
    /// The offset in the last segment at which the last record ends.
    pub(super) end: u64,
    /// The offset in the last segment at which the last group begins: the records after the last
    /// fdatasync. Only these may not be durable.
    pub(super) last_group_start: u64,
    pub(super) bytes: u64,
    pub(super) records: u64,
    pub(super) torn_tail: Option<LogDefect>,
    pub(super) damage: Option<LogDefect>,
}

/// Reads which member writes a log; `None` if there is no log. A segment whose creation was
/// interrupted is ignored, because nothing in it was acknowledged.
///
/// # Errors
///
/// [`LogError::Io`] if a segment could not be read. [`LogError::Damaged`] if a segment is missing,
/// has no valid header, or has other IDs than the segment before it. [`LogError::Version`] if a
/// newer version wrote a segment.
pub fn read_ids(dir: &Path) -> Result<Option<MemberIds>, LogError> {
    Ok(open_segments(dir, false)?.last().map(|segment| segment.header.ids))
}

/// Reads the whole log and checks every record; `None` if there is no log. It changes nothing.
/// Damage in the records is described in the report.
///
/// # Errors
///
/// As [`read_ids`]. There is no report unless all segments have valid headers.
pub fn check_records(dir: &Path) -> Result<Option<LogReport>, LogError> {
    let Some(scan) = scan_log(dir, false, &mut |_, _, _, _| ())? else { return Ok(None) };
    let Some(last) = scan.segments.last() else { return Ok(None) };
    Ok(Some(LogReport {
        ids: last.header.ids,
        segments: scan.segments.len(),
        bytes: scan.bytes,
        records: scan.records,
        vote: scan.replayed.vote,
        bounds: scan.replayed.bounds,
        torn_tail: scan.torn_tail,
        damage: scan.damage,
    }))
}

/// Opens all segments in order. The owner opens even the full ones for writing, to free their space in steps later.
fn open_segments(dir: &Path, for_writing: bool) -> Result<Vec<Arc<Segment>>, LogError> {
    let paths = list_files(dir)?.segments;
    let mut segments: Vec<Arc<Segment>> = Vec::with_capacity(paths.len());
    for path in paths {
        let segment = Segment::open(path, for_writing)?;
        if let Some(previous) = segments.last() {
            let expected = previous.header.sequence + 1;
            if segment.header.sequence != expected {
                return Err(LogError::Damaged(missing_segment_defect(dir, expected)));
            }
            if segment.header.ids != previous.header.ids {
                let what = "another member wrote the segment before this one";
                return Err(LogError::damaged(&segment.path, 0, what));
            }
        }
        segments.push(Arc::new(segment));
    }
    Ok(segments)
}

fn missing_segment_defect(dir: &Path, sequence: u64) -> LogDefect {
    LogDefect {
        file: segment_path(dir, sequence),
        offset: 0,
        what: "the segment is missing".to_owned(),
    }
}

/// Called for each record with its segment, its offset there, its header and its payload.
pub(super) type OnRecord<'a> = &'a mut dyn FnMut(&Arc<Segment>, u64, &RecordHeader, &[u8]);

/// Reads the whole log in `dir`; `None` if there is none. `on_record` is called for each valid
/// record.
pub(super) fn scan_log(
    dir: &Path,
    for_writing: bool,
    on_record: OnRecord<'_>,
) -> Result<Option<ScannedLog>, LogError> {
    let segments = open_segments(dir, for_writing)?;
    let Some(first) = segments.first() else { return Ok(None) };
    let mut replayed = ReplayedState::default();
    replayed.begin_at_index(first.header.first_index);
    let mut scan = ScannedLog {
        segments: Vec::new(),
        replayed,
        end: FIRST_RECORD_OFFSET,
        last_group_start: FIRST_RECORD_OFFSET,
        bytes: 0,
        records: 0,
        torn_tail: None,
        damage: None,
    };
    for (n, segment) in segments.iter().enumerate() {
        let expected_end = segments.get(n + 1).map(|next| next.header.previous_end);
        let mut on_segment_record =
            |at, header: &RecordHeader, payload: &[u8]| on_record(segment, at, header, payload);
        scan.read_segment(dir, segment, expected_end, &mut on_segment_record)?;
        if scan.damage.is_some() {
            break;
        }
    }
    let header = first.header;
    scan.replayed.clamp_commit_position();
    let bounds = scan.replayed.bounds;
    let purge_explains_gap = bounds.purged.is_some_and(|purged| bounds.first <= purged.index + 1);
    if header.sequence > 1 && !purge_explains_gap && scan.damage.is_none() {
        scan.damage = Some(missing_segment_defect(dir, header.sequence - 1));
    }
    scan.segments = segments;
    Ok(Some(scan))
}

impl ScannedLog {
    /// Reads one segment. `expected_end` is the offset at which it ends according to the next
    /// segment.
    fn read_segment(
        &mut self,
        dir: &Path,
        segment: &Segment,
        expected_end: Option<u64>,
        on_segment_record: &mut dyn FnMut(u64, &RecordHeader, &[u8]),
    ) -> Result<(), LogError> {
        let defect = |offset, what: &str| LogDefect {
            file: segment.path.clone(),
            offset,
            what: what.to_owned(),
        };
        (self.end, self.last_group_start) = (FIRST_RECORD_OFFSET, FIRST_RECORD_OFFSET);
        if segment.header.first_index != self.replayed.bounds.next {
            self.damage = Some(defect(0, "raft entries are missing before this segment"));
            return Ok(());
        }
        let mut reader = RecordReader::new(segment)?;
        while expected_end != Some(self.end) {
            let at = self.end;
            let (what, is_torn) = match reader.record_at(at)? {
                RecordResult::Record(header, payload) if header.kind != RecordKind::Seal => {
                    match self.replayed.add_record(&header, payload) {
                        Ok(()) => {
                            on_segment_record(at, &header, payload);
                            self.end = at + header.record_size();
                            self.last_group_start = at
                                .saturating_sub(u64::from(header.group_offset))
                                .max(FIRST_RECORD_OFFSET);
                            self.bytes += header.record_size();
                            self.records += 1;
                            continue;
                        }
                        Err(what) => (what, false),
                    }
                }
                RecordResult::Record(..) if expected_end.is_some() => {
                    ("the segment ends before the next one begins", false)
                }
                RecordResult::Record(..) => {
                    // The next segment was durable before this record was written, so it must
                    // exist.
                    self.damage = Some(missing_segment_defect(dir, segment.header.sequence + 1));
                    return Ok(());
                }
                RecordResult::End => ("a record is missing here", true),
                RecordResult::Unreadable { what, is_torn } => (what, is_torn),
            };
            let was_durable = expected_end.is_some()
                || at < FIRST_RECORD_OFFSET.saturating_add(segment.header.repeated_bytes);
            if was_durable || !is_torn {
                self.damage = Some(defect(at, what));
            } else if let Some(later_at) = reader.find_later_group(at)? {
                let what = format!(
                    "{what}, and a record that was written later follows at byte {later_at}"
                );
                self.damage = Some(defect(at, &what));
            } else if reader.has_nonzero_from(at)? {
                self.torn_tail = Some(defect(at, what));
            }
            return Ok(());
        }
        Ok(())
    }
}
