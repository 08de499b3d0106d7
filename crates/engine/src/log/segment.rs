//! A segment: one file of the log, consisting of a header and records.
//!
//! ```text
//!  0 magic           8 bytes
//!  8 version         u32
//! 12                 u32  zero
//! 16 cluster         u64
//! 24 member          u64
//! 32 incarnation     u64
//! 40 sequence        u64  also the file's name
//! 48 first index     u64  index of the next entry when the segment was created
//! 56 previous end    u64  end of the last record in the segment before; 0 in the first segment
//! 64 repeated bytes  u64  length of the records that are repeated from the segments before
//! 72                 u32  zero
//! 76 checksum        u32  CRC-32C of everything above
//! 80 records
//! ```
//!
//! A new segment is first written to a draft file, which is made durable and then renamed, so there
//! are no incomplete segments. Its first records repeat the latest vote, commit position and purge
//! position of the earlier segments, because those segments will be removed some day. The repeated
//! records are durable before the segment is used. So if one of them cannot be read, the log is
//! damaged, and it was not an interrupted write.

use std::io;
use std::path::{Path, PathBuf};

use quorate_types::{ClusterId, Incarnation, MemberId};

use super::record::{u32_at, u64_at};
use super::{LogError, MemberIds};
use crate::platform::disk;
use crate::platform::disk::File;

/// The segment format that this version reads and writes.
pub(super) const FORMAT_VERSION: u32 = 1;

/// The offset of the first record in a segment.
pub(super) const FIRST_RECORD_OFFSET: u64 = 80;

/// The length of the header in bytes.
const HEADER_BYTES: usize = 80;
/// The first bytes of every segment.
const MAGIC: [u8; 8] = *b"quor.log";
const SEGMENT_SUFFIX: &str = ".log";
const DRAFT_SUFFIX: &str = ".log-draft";

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// The member that writes the log.
    pub(super) ids: MemberIds,
    /// The sequence number of the segment, which is also in the file's name.
    pub(super) sequence: u64,
    /// The index of the next entry when the segment was created.
    pub(super) first_index: u64,
    /// Where the last record in the segment before ends; 0 in the first segment.
    pub(super) previous_end: u64,
    /// The length of the records that are repeated from earlier segments. It is 0 if an older
    /// version, which did not write this field, has created the segment.
    pub(super) repeated_bytes: u64,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&u64::from(FORMAT_VERSION).to_le_bytes());
        let MemberIds { cluster, member, incarnation } = self.ids;
        let fields = [
            cluster.0,
            member.0,
            incarnation.0,
            self.sequence,
            self.first_index,
            self.previous_end,
            self.repeated_bytes,
        ];
        for field in fields {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(&[0; 4]);
        let checksum = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<SegmentHeader, LogError> {
        let damaged = |what: &str| Err(LogError::damaged(path, 0, what));
        if bytes.len() < HEADER_BYTES {
            return damaged("the segment ends within its header");
        }
        if bytes[..8] != MAGIC {
            return damaged("it does not begin like a segment");
        }
        if crc32c::crc32c(&bytes[..76]) != u32_at(bytes, 76) {
            return damaged("the checksum of the segment's header is wrong");
        }
        let version = u32_at(bytes, 8);
        if version != FORMAT_VERSION {
            return Err(LogError::Version { path: path.to_owned(), version });
        }
        let header = SegmentHeader {
            ids: MemberIds {
                cluster: ClusterId(u64_at(bytes, 16)),
                member: MemberId(u64_at(bytes, 24)),
                incarnation: Incarnation(u64_at(bytes, 32)),
            },
            sequence: u64_at(bytes, 40),
            first_index: u64_at(bytes, 48),
            previous_end: u64_at(bytes, 56),
            repeated_bytes: u64_at(bytes, 64),
        };
        if Some(header.sequence) != sequence_number(path) {
            return damaged("the segment has the name of another one");
        }
        Ok(header)
    }

    /// The start value of the checksums of this segment's records. It is derived from the
    /// incarnation, a random number that was drawn for this member's data. Clients do not know it,
    /// so none of them can store a value that contains a valid record.
    pub(super) fn salt(&self) -> u32 {
        let checksum = crc32c::crc32c(&self.ids.incarnation.0.to_le_bytes());
        crc32c::crc32c_append(checksum, &self.sequence.to_le_bytes())
    }
}

/// A segment file with a valid header.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) header: SegmentHeader,
}

impl Segment {
    /// Opens a segment and reads its header.
    pub(super) fn open(path: PathBuf, for_writing: bool) -> Result<Segment, LogError> {
        let file = File::open(&path, for_writing).map_err(LogError::io("open", &path))?;
        let length = file.length().map_err(LogError::io("read", &path))?;
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(HEADER_BYTES).min(HEADER_BYTES)];
        file.read_exact_at(&mut bytes, 0).map_err(LogError::io("read", &path))?;
        let header = SegmentHeader::decode(&path, &bytes)?;
        Ok(Segment { path, file, header })
    }

    /// Creates a segment with `records`, followed by zeros up to byte `zeros_up_to`. The segment is
    /// durable when this returns.
    pub(super) fn create(
        dir: &Path,
        header: SegmentHeader,
        records: &[u8],
        zeros_up_to: u64,
    ) -> Result<Segment, LogError> {
        let path = segment_path(dir, header.sequence);
        let draft = dir.join(format!("{:016x}{DRAFT_SUFFIX}", header.sequence));
        let file = File::create(&draft).map_err(LogError::io("create", &draft))?;
        let mut bytes = header.encode();
        bytes.extend_from_slice(records);
        let write = || {
            file.write_all_at(&bytes, 0)?;
            write_zeros(&file, bytes.len() as u64, zeros_up_to)?;
            file.sync_all()
        };
        write().map_err(LogError::io("write", &draft))?;
        disk::rename(&draft, &path).map_err(LogError::io("rename the draft to", &path))?;
        sync_dir(dir)?;
        Ok(Segment { path, file, header })
    }

    pub(super) fn length(&self) -> Result<u64, LogError> {
        self.file.length().map_err(LogError::io("read", &self.path))
    }
}

/// Writes zeros from one byte of the file up to another.
pub(super) fn write_zeros(file: &File, from: u64, to: u64) -> io::Result<()> {
    // Linux may cache a larger write as one folio, and then counts all of it as dirty again for each
    // entry that is appended there. Single pages would cost noticeably more processor time.
    static ZEROS: [u8; 16 << 10] = [0; 16 << 10];
    let mut at = from;
    while at < to {
        let count = (to - at).min(ZEROS.len() as u64 - at % ZEROS.len() as u64);
        file.write_all_at(&ZEROS[..usize::try_from(count).unwrap_or(ZEROS.len())], at)?;
        at += count;
    }
    Ok(())
}

/// Makes the creation, renaming and removal of files in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), LogError> {
    disk::sync_dir(dir).map_err(LogError::io("sync", dir))
}

/// The files of a log.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    /// The paths of the segments, in order.
    pub(super) segments: Vec<PathBuf>,
    /// The paths of drafts: new segments that were not complete when a process ended. They contain
    /// nothing that is needed.
    pub(super) drafts: Vec<PathBuf>,
}

/// Lists the files of a log and ignores all others. The result is empty if the directory does not
/// exist.
pub(super) fn list_files(dir: &Path) -> Result<LogFiles, LogError> {
    let mut files = LogFiles::default();
    let paths = match disk::list_dir(dir) {
        Ok(paths) => paths,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        Err(error) => return Err(LogError::io("list", dir)(error)),
    };
    for path in paths {
        if sequence_number(&path).is_some() {
            files.segments.push(path);
        } else if number_in_name(&path, DRAFT_SUFFIX).is_some() {
            files.drafts.push(path);
        }
    }
    files.segments.sort();
    files.drafts.sort();
    Ok(files)
}

/// The path of the segment with a sequence number.
pub(super) fn segment_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}{SEGMENT_SUFFIX}"))
}

fn sequence_number(path: &Path) -> Option<u64> {
    number_in_name(path, SEGMENT_SUFFIX)
}

fn number_in_name(path: &Path, suffix: &str) -> Option<u64> {
    let number = path.file_name()?.to_str()?.strip_suffix(suffix)?;
    (number.len() == 16).then(|| u64::from_str_radix(number, 16).ok()).flatten()
}
