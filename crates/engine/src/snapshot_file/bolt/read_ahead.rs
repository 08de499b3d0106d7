//! Reads the pages of a file with few system calls.
//!
//! The leaves of our own files follow each other, and those of an etcd that has run for long are
//! scattered. So a read is twice as long as the last one if it continues that, and otherwise no
//! longer than it has to be.

use std::io::{self, Read, Seek, SeekFrom};

const MAX_WINDOW_BYTES: usize = 128 << 10;

/// A file, with the bytes that were read last.
#[derive(Debug)]
pub(super) struct ReadAhead<F> {
    file: F,
    /// Nothing is read from here on.
    end: u64,
    window: Vec<u8>,
    window_start: u64,
}

impl<F: Read + Seek> ReadAhead<F> {
    pub(super) fn new(file: F, end: u64) -> ReadAhead<F> {
        ReadAhead { file, end, window: Vec::new(), window_start: 0 }
    }

    /// Appends the bytes at an offset, which have to lie before the end.
    pub(super) fn append_to(
        &mut self,
        output: &mut Vec<u8>,
        mut offset: u64,
        mut length: usize,
    ) -> io::Result<()> {
        output.reserve_exact(length);

        while length > 0 {
            let skipped =
                offset.checked_sub(self.window_start).and_then(|bytes| usize::try_from(bytes).ok());
            let rest = skipped.and_then(|skipped| self.window.get(skipped..)).unwrap_or_default();
            if rest.is_empty() {
                self.move_window(offset, length, skipped == Some(self.window.len()))?;
                continue;
            }

            let taken = rest.len().min(length);
            output.extend_from_slice(&rest[..taken]);
            (offset, length) = (offset + taken as u64, length - taken);
        }
        Ok(())
    }

    fn move_window(&mut self, offset: u64, needed: usize, is_continued: bool) -> io::Result<()> {
        let wanted = if is_continued { needed.max(2 * self.window.len()) } else { needed };
        let available = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
        if available < needed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // A read that fails must leave no bytes behind that would count as read.
        let mut window = std::mem::take(&mut self.window);
        window.resize(wanted.min(MAX_WINDOW_BYTES).min(available), 0);
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut window)?;
        (self.window, self.window_start) = (window, offset);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_reads_return_the_bytes_of_the_file_and_none_beyond_its_end(
            reads in prop::collection::vec((prop::option::weighted(0.2, 0..600_000_usize), prop_oneof![9 => 0..9000_usize, 1 => 0..300_000_usize]), 0..40),
        ) {
            let (file, end) = (Vec::from_iter(0..=250_u8).repeat(2400), 500_000);
            let (mut reader, mut offset) = (ReadAhead::new(io::Cursor::new(&file), end as u64), 0);

            for (jump, length) in reads {
                offset = jump.unwrap_or(offset);
                let mut bytes = Vec::new();
                let read = reader.append_to(&mut bytes, offset as u64, length);

                prop_assert_eq!(read.is_ok(), length == 0 || offset + length <= end);
                prop_assert!(read.is_err() || bytes == file.get(offset..offset + length).unwrap_or_default());
                offset += length;
            }
        }
    }
}
