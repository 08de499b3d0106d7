//! Verifies the SHA-256 at the end of a snapshot file.

use std::io::{self, Read, Seek, SeekFrom};

use ring::digest::{Context, SHA256};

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
    /// The file was cut short, or copied from the data directory of an etcd.
    Missing,
}

/// Reads the whole file, and compares it with its checksum.
///
/// # Errors
///
/// If the file cannot be read.
pub fn verify_checksum(file: &mut (impl Read + Seek)) -> io::Result<Checksum> {
    let file_bytes = file.seek(SeekFrom::End(0))?;
    if file_bytes % SECTOR_BYTES != CHECKSUM_BYTES {
        return Ok(Checksum::Missing);
    }
    file.rewind()?;
    let mut database = file.take(file_bytes - CHECKSUM_BYTES);
    let (mut hasher, mut buffer) = (Context::new(&SHA256), vec![0; 256 << 10]);
    while let length @ 1.. = database.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
    }
    let mut stored = Vec::new();
    file.take(CHECKSUM_BYTES).read_to_end(&mut stored)?;
    Ok(if hasher.finish().as_ref() == stored { Checksum::Valid } else { Checksum::Wrong })
}
