//! Spares a restore the attempts to compress values that do not shrink, such as certificates or encrypted
//! objects. They would take a third of its time.
//!
//! How a record is encoded then depends on those before it. A running member must not use this, because it
//! may encode a record twice for the hash of one snapshot.

use super::format::StoredRecord;
use crate::mvcc::RecordRef;

/// After this many bytes of values in a row have not shrunk, only a sample is tried.
const FUTILE_BYTES: usize = 1 << 20;
/// One in this many values is in the sample. About as many stay uncompressed when the values change in kind.
const SAMPLE_PERIOD: u32 = 8;

/// Encodes consecutive records.
#[derive(Debug, Default)]
pub(crate) struct SamplingEncoder {
    /// The size of all values since the last one that has shrunk.
    futile_bytes: usize,
    /// The size of the longest one of them. A longer value is always tried, because more is at stake.
    longest_bytes: usize,
    buffer: Vec<u8>,
}

impl SamplingEncoder {
    pub(in crate::checkpoint) fn encode<'a>(
        &'a mut self,
        record: &RecordRef<'a>,
    ) -> StoredRecord<'a> {
        let bytes = record.value.len();
        // A fixed stride could meet the same kind of value each time.
        let is_sampled =
            || crc32c::crc32c(&record.revision.to_bytes()).is_multiple_of(SAMPLE_PERIOD);
        let is_tried =
            self.futile_bytes < FUTILE_BYTES || bytes > self.longest_bytes || is_sampled();
        let stored = StoredRecord::encode_with(record, is_tried, &mut self.buffer);
        (self.futile_bytes, self.longest_bytes) = if stored.is_compressed() {
            (0, 0)
        } else {
            (self.futile_bytes.saturating_add(bytes), self.longest_bytes.max(bytes))
        };
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{RecordHead, Revision};

    /// The number of values that would shrink and were not compressed.
    fn count_missed<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> usize {
        let (mut encoder, mut buffer, mut missed) = (SamplingEncoder::default(), Vec::new(), 0);
        for (value, main) in values.into_iter().zip(2..) {
            let revision = Revision::first_of(main);
            let record =
                RecordHead { revision, key: b"k", ..RecordHead::default() }.with_value(value);
            let (stored, mut read) = (encoder.encode(&record), Vec::new());
            StoredRecord::decode(revision, stored.bytes).unwrap().read_value(&mut read).unwrap();
            assert_eq!(read, value);
            let shrinks = StoredRecord::encode(&record, &mut buffer).is_compressed();
            missed += usize::from(shrinks && !stored.is_compressed());
        }
        missed
    }

    #[test]
    fn only_a_few_values_after_a_long_run_of_incompressible_ones_stay_uncompressed() {
        let hash = |it: u32| ring::digest::digest(&ring::digest::SHA256, &it.to_le_bytes());
        let random: Vec<u8> = (0..128).flat_map(|it| hash(it).as_ref().to_vec()).collect();
        let (random, text, long_text) = (&random[..], &[b'a'; 4096][..], &[b'a'; 4097][..]);
        let run = |count| std::iter::repeat_n(random, count);
        let enough = FUTILE_BYTES / random.len();
        assert_eq!(count_missed(run(enough - 1).chain([text; 100])), 0);
        assert_eq!(count_missed(run(enough).chain([long_text; 100])), 0);
        let mut missed = 0;
        for more in 0..16 {
            let alternating = [random, text].repeat(200);
            let count = count_missed(run(enough + more).chain(alternating));
            assert!(count < 40, "{count} after {more} more");
            missed += count;
        }
        assert!(missed > 0, "every value was tried");
    }
}
