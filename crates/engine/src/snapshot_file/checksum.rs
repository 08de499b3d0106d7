//! Verifies the SHA-256 at the end of a snapshot file.

use std::io::{self, Read, Seek, SeekFrom};

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// The length of the checksum.
pub const CHECKSUM_BYTES: u64 = 32;
/// The length of a database is a multiple of this, so the remainder shows whether a checksum
/// follows it (etcd's `hasChecksum`).
const SECTOR_BYTES: u64 = 512;

/// The result of verifying a file's checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// The file is as the member sent it.
    Valid,
    /// The file was changed.
    Wrong,
    /// The file ends where a database does, as a copy from the data directory of an etcd.
    Missing,
    /// The file ends neither there nor after a checksum: it was cut short or added to.
    Misplaced,
}

impl Checksum {
    /// The result if the length of a file shows that it does not end with a checksum.
    fn from_length(file_bytes: u64) -> Option<Checksum> {
        match file_bytes % SECTOR_BYTES {
            CHECKSUM_BYTES => None,
            0 => Some(Checksum::Missing),
            _ => Some(Checksum::Misplaced),
        }
    }
}

/// Reads the whole file, and compares it with its checksum.
///
/// # Errors
///
/// If the file cannot be read.
pub fn verify_checksum(file: &mut (impl Read + Seek)) -> io::Result<Checksum> {
    if let Some(result) = Checksum::from_length(file.seek(SeekFrom::End(0))?) {
        return Ok(result);
    }
    file.rewind()?;
    let (mut verifier, mut buffer) = (ChecksumVerifier::default(), vec![0; 256 << 10]);
    while let length @ 1.. = file.read(&mut buffer)? {
        verifier.update(&buffer[..length]);
    }
    Ok(verifier.finish())
}

/// Verifies a file that arrives in pieces.
pub struct ChecksumVerifier {
    hasher: Context,
    file_bytes: u64,
    /// The last bytes so far. They are not hashed yet, because they may be the checksum.
    tail: Vec<u8>,
}

impl Default for ChecksumVerifier {
    fn default() -> ChecksumVerifier {
        ChecksumVerifier { hasher: Context::new(&SHA256), file_bytes: 0, tail: Vec::new() }
    }
}

impl ChecksumVerifier {
    /// Adds the next piece of the file.
    pub fn update(&mut self, piece: &[u8]) {
        self.file_bytes += piece.len() as u64;
        let (body, end) = piece.split_at(piece.len().saturating_sub(SHA256_OUTPUT_LEN));
        let displaced = (self.tail.len() + end.len()).saturating_sub(SHA256_OUTPUT_LEN);
        self.hasher.update(self.tail.drain(..displaced).as_slice());
        self.hasher.update(body);
        self.tail.extend_from_slice(end);
    }

    /// The result after the last piece.
    pub fn finish(self) -> Checksum {
        if let Some(result) = Checksum::from_length(self.file_bytes) {
            result
        } else if self.hasher.finish().as_ref() == self.tail {
            Checksum::Valid
        } else {
            Checksum::Wrong
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_does_not_depend_on_the_size_of_the_pieces() {
        let database: Vec<u8> = (0..=255).cycle().take(1024).collect();
        let file = [&database, ring::digest::digest(&SHA256, &database).as_ref()].concat();
        let changed = [&[1], &file[1..]].concat();
        for size in [1, 7, 31, 32, 33, 1024, 1040, 2000] {
            let verify = |file: &[u8]| {
                let mut verifier = ChecksumVerifier::default();
                file.chunks(size).for_each(|it| verifier.update(it));
                verifier.finish()
            };
            let results = [&file[..], &changed, &database, &file[1..]].map(verify);
            let expected =
                [Checksum::Valid, Checksum::Wrong, Checksum::Missing, Checksum::Misplaced];
            assert_eq!(results, expected, "pieces of {size} bytes");
        }
    }
}
