//! Puts changes together into segments.
//!
//! Each revision is compressed and encrypted as soon as it is complete. This spreads the work evenly
//! over time, and only the encoded segment has to be written to a file.

use std::fs::File;
use std::io;
use std::io::{BufReader, BufWriter, IntoInnerError, Seek, Write};

use quorate_cluster::Timestamp;

use super::keys::{Encoder, Keys};
use super::object::{ChecksumWriter, Content, Object};
use super::{Change, READ_BUFFER_BYTES};
use crate::scratch::WRITE_BUFFER_BYTES;
use crate::{Reserve, Scratch, SparingWriter, Timeline};

/// More of an incomplete revision is moved to a file, because one revision can delete all keys.
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// Writes one segment after the other. After an error, it may have lost revisions, so
/// [`SegmentWriter::discard_all`] has to be called.
pub(crate) struct SegmentWriter<'a> {
    keys: &'a Keys,
    scratch: &'a Scratch,
    timeline: Timeline,
    /// The complete revisions since the last segment.
    open: Option<(Object, Encoder<BufWriter<SparingWriter<File>>>)>,
    /// Their length before compression.
    bytes: u64,
    /// The earlier changes of the incomplete revision, if it is large.
    overflow: Option<File>,
    /// Its latest changes.
    buffer: Vec<u8>,
}

impl<'a> SegmentWriter<'a> {
    pub(crate) fn new(keys: &'a Keys, scratch: &'a Scratch, timeline: Timeline) -> Self {
        let (open, bytes, overflow, buffer) = Default::default();
        SegmentWriter { keys, scratch, timeline, open, bytes, overflow, buffer }
    }

    /// The length of the open segment before compression; 0 if it has no complete revision.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a change to the incomplete revision.
    pub(crate) fn add(&mut self, change: &Change) -> io::Result<()> {
        if self.buffer.len() >= MAX_BUFFERED_BYTES {
            let file = self.overflow.take().map_or_else(|| self.scratch.file(), Ok)?;
            Reserve::Quarter.check(&file, self.buffer.len() as u64)?;
            self.overflow.insert(file).write_all(&self.buffer)?;
            self.buffer.clear();
        }
        change.write_to(&mut self.buffer)
    }

    /// Moves the changes that were added into the open segment, as this revision.
    pub(crate) fn complete_revision(&mut self, revision: i64, time: Timestamp) -> io::Result<()> {
        let (object, encoder) = match &mut self.open {
            Some(open) => open,
            none => {
                let file = SparingWriter::new(self.scratch.file()?, Reserve::Quarter);
                let file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
                let object = Object::new(Content::Segment(revision), revision, time);
                none.insert((object, self.keys.encoder(file)?))
            }
        };
        (object.revision, object.time) = (revision, time);
        if let Some(file) = self.overflow.take() {
            self.bytes += copy_file(&file, encoder.input())?;
        }
        encoder.input().write_all(&self.buffer)?;
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    pub(crate) fn discard_incomplete_revision(&mut self) {
        self.overflow = None;
        self.buffer.clear();
    }

    pub(crate) fn discard_all(&mut self) {
        *self = SegmentWriter::new(self.keys, self.scratch, self.timeline);
    }

    /// Ends the open segment, if there is one. An incomplete revision is kept for the next.
    pub(crate) fn finish_segment(&mut self) -> io::Result<Option<(Object, File)>> {
        let Some((object, encoder)) = self.open.take() else { return Ok(None) };
        self.bytes = 0;
        // One large value would otherwise keep its memory for as long as the job runs.
        self.buffer.shrink_to(MAX_BUFFERED_BYTES);
        let file = encoder.finish()?.into_inner().map_err(IntoInnerError::into_error)?.into_file();
        // The checksum begins with the segment's last revision, which is known only now.
        let mut checksum = ChecksumWriter::new(self.timeline, &object, io::sink());
        let bytes = copy_file(&file, &mut checksum)?;
        let (checksum, is_encrypted) = (checksum.finish(), self.keys.encrypts());
        Ok(Some((Object { bytes, checksum, is_encrypted, ..object }, file)))
    }
}

fn copy_file(mut file: &File, output: &mut dyn Write) -> io::Result<u64> {
    file.rewind()?;
    io::copy(&mut BufReader::with_capacity(READ_BUFFER_BYTES, file), output)
}

#[cfg(test)]
mod tests {
    use quorate_cluster::ClusterId;
    use quorate_io::proto::mvccpb::KeyValue;

    use super::super::segment::read_changes;
    use super::*;

    #[test]
    fn a_segment_has_only_whole_revisions_whatever_their_size() {
        let dir = tempfile::tempdir().unwrap();
        let (keys, scratch) = (Keys::default(), Scratch::create(dir.path()).unwrap());
        let timeline = Timeline { cluster: ClusterId(1), number: 1 };
        let mut writer = SegmentWriter::new(&keys, &scratch, timeline);
        let add = |writer: &mut SegmentWriter<'_>, mod_revision, values: &[u8]| {
            for value in values {
                let value = vec![*value; MAX_BUFFERED_BYTES / 2].into();
                let kv = KeyValue { mod_revision, value, ..KeyValue::default() };
                writer.add(&Change { kv, ..Change::default() }).unwrap();
            }
        };
        let finish = |writer: &mut SegmentWriter<'_>| {
            let (object, mut file) = writer.finish_segment().unwrap()?;
            file.rewind().unwrap();
            let content = keys.decode("segment", BufReader::new(file), false).unwrap();
            let mut changes = Vec::new();
            read_changes("segment", &object, content, |_, it| {
                changes.push((it.kv.mod_revision, it.kv.value[0]));
                Ok(())
            })
            .unwrap();
            Some(changes)
        };

        add(&mut writer, 2, &[1]);
        assert_eq!(finish(&mut writer), None);
        writer.complete_revision(2, Timestamp(1)).unwrap();
        add(&mut writer, 3, &[9, 9, 9]);
        writer.discard_incomplete_revision();
        add(&mut writer, 3, &[2, 3, 4]);
        assert_eq!(finish(&mut writer), Some(vec![(2, 1)]));
        add(&mut writer, 3, &[5, 6]);
        writer.complete_revision(3, Timestamp(2)).unwrap();
        add(&mut writer, 4, &[7]);
        writer.complete_revision(4, Timestamp(3)).unwrap();
        assert_eq!(finish(&mut writer), Some(vec![(3, 2), (3, 3), (3, 4), (3, 5), (3, 6), (4, 7)]));
        assert_eq!((writer.bytes(), finish(&mut writer)), (0, None));
    }
}
