//! Checks sled's metadata before sled opens it, because sled's own checks are not sufficient.
//!
//! sled reads the log of its metadata up to the first frame that it cannot read, and ignores the
//! rest without an error. This is correct if a crash has interrupted the last write. If the log is
//! damaged, however, sled opens an older state of the database. Pages of that state have been
//! overwritten since, and sled may search for one of them for ever. Therefore each flush writes the
//! current length of the metadata to the file `seal`. A database with shorter metadata is damaged.
//!
//! ```text
//! NUMBER/seal             number of the last log (hexadecimal), its length in bytes, CRC-32C
//! NUMBER/sled/metadata/   log_%016x and snapshot_%016x, which consist of frames
//! ```

use std::fs::{self, File};
use std::path::Path;

use crate::checkpoint::durable_files::{failed_to, read_if_exists, replace_file, sync_dir};
use crate::mvcc::StoreError;

const SEAL_FILE: &str = "seal";

/// The end of sled's metadata at the last flush: the number of the last log file, and its length in
/// bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seal {
    log: u64,
    bytes: u64,
}

/// The numbers in the names of sled's metadata files: those of all logs in order, and that of the
/// newest snapshot.
#[derive(Debug, Default)]
struct MetadataFiles {
    logs: Vec<u64>,
    snapshot: Option<u64>,
}

/// Writes the seal for the current metadata, durably. sled must be flushed, and nobody else may
/// flush it meanwhile.
pub(super) fn write_seal(dir: &Path, sled: &Path) -> Result<(), StoreError> {
    let metadata = sled.join("metadata");
    let log = list_files(&metadata)?.logs.last().copied().unwrap_or_default();
    // sled begins a new log only during a flush, so this one stays the last.
    let path = log_path(&metadata, log);
    let bytes = fs::metadata(&path).map_err(failed_to("measure", &path))?.len();
    let text = format!("{log:016x} {bytes}");
    let text = format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()));
    replace_file(dir, SEAL_FILE, text.as_bytes())
}

/// Whether the checkpoint in this directory was created completely.
pub(super) fn is_sealed(dir: &Path) -> Result<bool, StoreError> {
    Ok(read_if_exists(&dir.join(SEAL_FILE))?.is_some())
}

/// Checks that the metadata is complete up to the seal and has no gaps. An incomplete frame after
/// that is the rest of an interrupted flush, and is cut off. sled would ignore it, too, but would
/// first allocate as much memory as its damaged length field says.
///
/// # Errors
///
/// [`StoreError::Damaged`].
pub(super) fn check_and_repair_metadata(dir: &Path, sled: &Path) -> Result<(), StoreError> {
    let damaged = |what: String| StoreError::Damaged(format!("{}: {what}", sled.display()));
    let seal = read_if_exists(&dir.join(SEAL_FILE))?.as_deref().and_then(parse_seal);
    let seal = seal.ok_or_else(|| damaged("its seal cannot be read".to_owned()))?;
    let metadata = sled.join("metadata");
    if !metadata.is_dir() {
        return Err(damaged("its metadata is gone".to_owned()));
    }
    let MetadataFiles { logs, snapshot } = list_files(&metadata)?;
    if let Some(at) = snapshot {
        let name = format!("snapshot_{at:016x}");
        let path = metadata.join(&name);
        let bytes = fs::read(&path).map_err(failed_to("read", &path))?;
        if complete_frames_length(&bytes) != bytes.len() || bytes.is_empty() {
            return Err(damaged(format!("{name} is broken")));
        }
    }
    let snapshot_log = snapshot.unwrap_or(0);
    let mut found_sealed_log = seal.log <= snapshot_log;
    let mut expected_log = snapshot_log;
    let logs: Vec<_> = logs.into_iter().filter(|log| *log > snapshot_log).collect();
    for (n, log) in logs.iter().enumerate() {
        expected_log += 1;
        let name = format!("log_{log:016x}");
        if *log != expected_log {
            return Err(damaged(format!("the log before {name} is gone")));
        }
        let path = log_path(&metadata, *log);
        let bytes = fs::read(&path).map_err(failed_to("read", &path))?;
        let complete = complete_frames_length(&bytes);
        let is_last = n + 1 == logs.len();
        let is_truncated = *log == seal.log && (complete as u64) < seal.bytes;
        if is_truncated || (complete < bytes.len() && !is_last) {
            return Err(damaged(format!("{name} is broken at byte {complete}")));
        }
        found_sealed_log |= *log == seal.log;
        if complete < bytes.len() {
            let truncated = File::options().write(true).open(&path).and_then(|file| {
                file.set_len(complete as u64)?;
                file.sync_all()
            });
            truncated.map_err(failed_to("cut", &path))?;
        }
    }
    if found_sealed_log { Ok(()) } else { Err(damaged(format!("log_{:016x} is gone", seal.log))) }
}

/// Creates an empty log if sled has only a snapshot, which can happen if a crash interrupted sled
/// while it opened the database. Without a log, sled would write the snapshot again under the same
/// name, and then remove it, because it takes it for the old one (`read_snapshot_and_apply_logs` in
/// its `metadata_store.rs`). With a log, the new snapshot gets a new name.
pub(super) fn ensure_log_exists(sled: &Path) -> Result<(), StoreError> {
    let metadata = sled.join("metadata");
    if !metadata.is_dir() {
        return Ok(());
    }
    let MetadataFiles { logs, snapshot } = list_files(&metadata)?;
    match snapshot {
        Some(at) if logs.last().is_none_or(|log| *log <= at) => {
            let path = log_path(&metadata, at + 1);
            File::create(&path).map_err(failed_to("create", &path))?;
            sync_dir(&metadata)
        }
        _ => Ok(()),
    }
}

fn parse_seal(bytes: &[u8]) -> Option<Seal> {
    let text = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?;
    let (text, checksum) = text.rsplit_once(' ')?;
    let (log, bytes) = text.split_once(' ')?;
    let is_valid = u32::from_str_radix(checksum, 16).ok()? == crc32c::crc32c(text.as_bytes());
    let seal = Seal { log: u64::from_str_radix(log, 16).ok()?, bytes: bytes.parse().ok()? };
    is_valid.then_some(seal)
}

fn log_path(metadata: &Path, log: u64) -> std::path::PathBuf {
    metadata.join(format!("log_{log:016x}"))
}

fn list_files(metadata: &Path) -> Result<MetadataFiles, StoreError> {
    let mut files = MetadataFiles::default();
    for entry in fs::read_dir(metadata).map_err(failed_to("list", metadata))? {
        let name = entry.map_err(failed_to("list", metadata))?.file_name();
        let Some(name) = name.to_str() else { continue };
        let id = |prefix| name.strip_prefix(prefix).map(|id| u64::from_str_radix(id, 16));
        match (id("log_"), id("snapshot_")) {
            (Some(Ok(log)), _) => files.logs.push(log),
            (_, Some(Ok(at))) => files.snapshot = files.snapshot.max(Some(at)),
            // sled removes drafts itself. It panics if the name of another file begins with `log_`
            // or `snapshot_` and does not continue with a number.
            (Some(Err(_)), _) | (_, Some(Err(_))) if !is_draft(name) => {
                let what = format!("{}: unexpected file {name}", metadata.display());
                return Err(StoreError::Damaged(what));
            }
            _ => {}
        }
    }
    files.logs.sort_unstable();
    Ok(files)
}

/// Whether this is a file that sled was writing and had not renamed yet.
fn is_draft(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|it| it == "tmp")
}

/// The length of the complete frames at the beginning of a metadata file. A frame consists of its
/// length in six bytes (little-endian), two bytes of the length's checksum, the payload, and a
/// checksum of all that (`serialize_batch` in sled's `metadata_store.rs`).
fn complete_frames_length(bytes: &[u8]) -> usize {
    let mut at = 0;
    while let Some(frame) = frame_length(&bytes[at..]) {
        at += frame;
    }
    at
}

fn frame_length(bytes: &[u8]) -> Option<usize> {
    let header: [u8; 8] = bytes.get(..8)?.try_into().ok()?;
    let (length, checksum) = header.split_at(6);
    if crc32fast::hash(length).to_le_bytes()[..2] != *checksum {
        return None;
    }
    let length = length.iter().rev().fold(0, |length, byte| length << 8 | u64::from(*byte));
    let end = usize::try_from(length).ok()?.checked_add(8)?;
    let checksum = bytes.get(end..end.checked_add(4)?)?;
    let is_valid = (crc32fast::hash(&bytes[..end]) ^ 0xaf).to_le_bytes() == checksum;
    is_valid.then_some(end + 4)
}
