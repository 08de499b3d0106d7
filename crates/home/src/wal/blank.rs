//! Recognises a log into which etcd has written nothing since it created it.

use std::path::Path;

use super::{NextRecord, SegmentReader, WalReport, add_to_report, list_segments, wal_dir};

/// Whether there is a log that has no entry, no vote and no damage.
///
/// An agent asks this for each request of its page, so it reads only up to the first sign of use, and
/// leaves out the 64 MB that etcd has preallocated. Bytes there would be those of an interrupted write.
pub(crate) fn is_blank(data: &Path) -> bool {
    let paths = list_segments(&wal_dir(data)).unwrap_or_default();
    let [path] = &paths[..] else { return false };
    let Ok(mut segment) = SegmentReader::open(path.clone()) else { return false };

    let mut crc = None;
    let mut report = WalReport::default();
    while report.last_index == 0 && report.term == 0 {
        match segment.next(&mut crc) {
            Ok(NextRecord::Record { record, bytes }) => {
                if add_to_report(&record, &mut report).is_err() {
                    return false;
                }
                segment.offset += bytes;
            }
            Ok(NextRecord::End | NextRecord::Unreadable(_, true)) => return true,
            Ok(NextRecord::Unreadable(_, false)) | Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;

    use prost::Message;

    use super::super::record::{
        Entry, HardState, KIND_CRC, KIND_ENTRY, KIND_HARD_STATE, KIND_METADATA, KIND_SNAPSHOT,
        Metadata, Record, Snapshot, write_frame,
    };
    use super::super::running_checksum;
    use super::*;

    /// No reader would get through so many zeros within the time of a test.
    const SEGMENT_BYTES: u64 = 1 << 40;

    /// Whether a new log is blank after these records, once `change` has been applied to its bytes.
    fn is_blank_with(records: &[(i64, Vec<u8>)], change: fn(&mut Vec<u8>)) -> bool {
        let ids = Metadata { member: 1, cluster: 2 }.encode_to_vec();
        let first = [(KIND_CRC, Vec::new()), (KIND_METADATA, ids), (KIND_SNAPSHOT, Vec::new())];
        let data = tempfile::tempdir().unwrap();
        let mut bytes = Vec::new();
        let mut crc = 0;
        for (kind, data) in first.iter().chain(records) {
            crc = running_checksum(crc, data);
            let record = Record { kind: *kind, crc, data: data.clone().into() };
            write_frame(&mut bytes, &record).unwrap();
        }
        change(&mut bytes);

        assert!(!is_blank(data.path()), "without a segment there is no log");
        fs::create_dir_all(wal_dir(data.path())).unwrap();
        let path = wal_dir(data.path()).join(format!("{0:016x}-{0:016x}.wal", 0));
        let mut file = File::create(path).unwrap();
        file.write_all(&bytes).and_then(|()| file.set_len(SEGMENT_BYTES)).unwrap();
        is_blank(data.path())
    }

    #[test]
    fn any_use_or_damage_of_a_log_is_found_without_reading_its_preallocated_rest() {
        let vote = [(KIND_HARD_STATE, HardState { term: 1, commit: 0 }.encode_to_vec())];
        let entry = [(KIND_ENTRY, Entry { term: 1, index: 1, ..Entry::default() }.encode_to_vec())];
        let snapshot = Snapshot { index: 1, term: 1, members: None }.encode_to_vec();

        assert!(is_blank_with(&[], |_| ()));
        for used in [&vote, &entry, &[(KIND_SNAPSHOT, snapshot)], &[(99, Vec::new())]] {
            assert!(!is_blank_with(used, |_| ()), "{used:?}");
        }
        // Of the entry, only its length has reached the disk.
        assert!(is_blank_with(&[], |bytes| bytes.extend(16_u64.to_le_bytes())));
        // This byte belongs to the checksum of the IDs.
        assert!(!is_blank_with(&entry, |bytes| bytes[27] ^= 1));
    }
}
