//! Reads a snapshot file that somebody else has put into a store.

use std::fs::File;
use std::io::Write;

use futures_util::StreamExt;
use quorate_engine::snapshot_file::{
    AppendRecord, Checksum, ChecksumVerifier, FileError, merge, read_records,
};

use super::export::{LimitedFile, raised_revision};
use super::{Archive, BackupError, Reserve, Result, SparingWriter, block_on};
use crate::setting::SNAPSHOT;

impl Archive {
    /// Copies the snapshot with this name to the empty `output`, and returns its revision. The copy has no
    /// alarms, members and versions, so either engine serves it. `bump` is as for an export.
    ///
    /// # Errors
    ///
    /// The file is missing, incomplete or no snapshot, or the store fails.
    pub fn copy_snapshot(&self, name: &str, output: &File, bump: u64) -> Result<i64> {
        let refuse = |why: &str| {
            let store = self.store.location();
            BackupError::Invalid(format!(
                "{SNAPSHOT}: cannot use {name} in {store}, because {why}; name a file of `etcdctl snapshot save`"
            ))
        };
        let bytes = self.store.size(name)?.ok_or_else(|| refuse("there is no such file"))?;
        self.scratch.check_room(bytes)?;

        let file = self.scratch.file()?;
        let mut writer = SparingWriter::new(&file, Reserve::Whole);
        let mut verifier = ChecksumVerifier::default();
        let mut parts = self.store.read_parts(name, bytes);
        while let Some(part) = block_on(parts.next()).transpose()? {
            verifier.update(&part);
            writer.write_all(&part)?;
        }
        let summary = read_records(&file, |_| Ok::<_, FileError>(()))
            .map_err(|it| refuse(&it.to_string()))?;
        match verifier.finish() {
            Checksum::Valid => {}
            Checksum::Wrong => return Err(refuse("its checksum is wrong")),
            Checksum::Missing | Checksum::Misplaced => {
                return Err(refuse(
                    "it has no checksum, like a copy from a data directory, which can lack writes",
                ));
            }
        }
        let leases = |_: AppendRecord<'_>| Ok::<_, BackupError>(summary.leases.clone());
        let output = &mut LimitedFile::new(output, u64::MAX);
        merge(&file, output, raised_revision(summary.revision, bump)?, |_| true, leases)?;
        Ok(summary.revision)
    }
}
