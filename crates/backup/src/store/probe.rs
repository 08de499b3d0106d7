//! Proves with a small object that a store has the calls that backups and restores need. Otherwise
//! a store that only accepts writes would be found out on the day of a restore.

use object_store::ObjectStoreExt;

use super::Store;
use crate::setting::ENDPOINT;
use crate::{BackupError, Result, block_on};

const CONTENT: &[u8] = b"Quorate has checked this store. This object can be deleted.\n";

/// What a store lacks although its backups can be restored.
pub(crate) struct Shortcomings {
    pub deletion: Option<BackupError>,
    pub conditional_write: Option<BackupError>,
}

impl Store {
    /// Writes, lists, reads and deletes the object `FOLDER/probe/ID`. `folder` is at the top.
    pub(crate) fn probe(&self, folder: &str, id: u64) -> Result<Shortcomings> {
        let file = format!("{id:016x}");
        let name = format!("{folder}/probe/{file}");
        self.write(&name, CONTENT.into())?;
        let is_conditional = self.read_back(folder, &file, &name).and_then(|()| {
            self.write_if_absent(&name, CONTENT[1..].into())?;
            Ok(self.read(&name)?.is_some_and(|it| it == CONTENT))
        });
        let deletion = self.delete(&[name]).err();
        let conditional_write = (!is_conditional?).then(|| {
            BackupError::Store(format!(
                "{} ignores the condition of a write, so two jobs that start together may both \
                 write for some seconds; use a server that supports If-None-Match",
                self.location()
            ))
        });
        Ok(Shortcomings { deletion, conditional_write })
    }

    fn read_back(&self, folder: &str, file: &str, name: &str) -> Result<()> {
        let unusable = |what: &str| {
            Err(BackupError::Store(format!(
                "{}/{name} was written, but {what}, so nothing could be restored; check \
                 {ENDPOINT}, and any proxy or cache in front of the server",
                self.location()
            )))
        };
        let objects = self.objects(&format!("{folder}/probe"), |it| (it == file).then_some(()))?;
        if objects != [((), CONTENT.len() as u64)]
            || self.folders("", |it| (it == folder).then_some(()))?.is_empty()
        {
            return unusable("is not listed with its size");
        }
        let range = block_on(self.client()?.get_range(&name.into(), 8..16));
        let range = range.map_err(|it| self.error("read a range of", name, &it))?;
        if range != CONTENT[8..16] || self.read(name)?.is_none_or(|it| it != CONTENT) {
            return unusable("is read back with other content");
        }
        Ok(())
    }
}
