//! Converts the data of a stopped member from one layout to the other, by renaming its files.
//!
//! A record is written first and removed last. While it exists, the data counts as unknown, and the next start
//! completes the conversion. The guards of layout 2 are there whenever a file is below `member/`, so neither
//! etcd nor a release without that layout starts from a part of the data.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use quorate_cluster::with_causes;
use quorate_io::test_abort::abort_if_requested;
use serde::{Deserialize, Serialize};

use super::disk::STAMP_COPY_FILE;
use super::guard::{remove_member_guards, write_member_guards};
use super::layout::{BOTH_LAYOUTS, NUMBER_FILE, check_member_dir_movable};
use super::lock::lock_unused_data;
use super::{HomeError, Layout, NodeHome, io_error, sync_dir, write_guard};
use crate::data::{self, EngineKind};
use crate::record_file::RecordFile;
use crate::{import, lone_founder, wal};

/// All that belongs to the engine's data.
const MOVED_FILES: [&str; 5] =
    [STAMP_COPY_FILE, lone_founder::RECORD_FILE, import::RESTORED_RECORD_FILE, "store", "log"];

#[derive(Serialize, Deserialize)]
struct Record {
    to: Layout,
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = ".quorate-conversion.json";
}

/// Why data was not converted.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// Nothing was changed. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// A file cannot be read or moved. Repeat the conversion, in either direction.
    #[error(transparent)]
    Home(#[from] HomeError),
}

pub(super) fn is_interrupted(data: &Path) -> bool {
    data.join(Record::FILE_NAME).exists()
}

impl NodeHome {
    /// Converts the data to this layout. Returns false if it has that already.
    ///
    /// # Errors
    ///
    /// [`ConversionError`].
    pub fn convert_layout(&self, to: Layout) -> Result<bool, ConversionError> {
        let refuse = |why: &str| ConversionError::Refused(why.to_owned());
        let _lock =
            lock_unused_data(&self.data).map_err(io_error("open", &self.data))?.ok_or_else(
                || refuse("a member runs on it; stop that first, and keep it from being restarted"),
            )?;
        // New directories would belong to this user, and root must not follow the links of another.
        let logs = [Layout::Top, Layout::Member].map(|it| it.engine_dir(&self.data).join("log"));
        let owner = logs.iter().find_map(|it| it.symlink_metadata().ok()).map(|it| it.uid());
        if let Some(owner) = owner.filter(|it| *it != rustix::process::geteuid().as_raw()) {
            return Err(refuse(&format!("it belongs to the user {owner}; run this as that user")));
        }
        if !is_interrupted(&self.data) {
            self.check_convertible(to).map_err(ConversionError::Refused)?;
            if Layout::of(&self.data) == to {
                return Ok(false);
            }
        }
        Record { to }.write(self)?;
        self.move_files(to)?;
        Ok(true)
    }

    fn check_convertible(&self, to: Layout) -> Result<(), String> {
        if self.data.join(NUMBER_FILE).exists() {
            return Err("it lies within a data directory; name the one that has `member`".into());
        }
        if import::is_interrupted(self) || self.has_recovery_draft() {
            return Err("an import or a recovery is not complete; start the member once".into());
        }
        let ids = data::read_ids(&self.data).map_err(|it| with_causes(&it))?;
        if ids.is_none_or(|it| it.engine != EngineKind::Embedded) {
            return Err("it has no data of Quorate's engine; name a member's data directory".into());
        }
        let (from_dir, to_dir) = (super::engine_dir(&self.data), to.engine_dir(&self.data));
        if from_dir == to_dir {
            return Ok(());
        }
        if self.config_env_path().exists() && to == Layout::Member {
            return Err("`quorate up` or the operator manages it; use their backups".into());
        }
        if wal::has_segments(&self.data.join("member")).unwrap_or(true) {
            return Err("an etcd has run there too; start the member, which says what to do".into());
        }
        check_member_dir_movable(&self.data)?;
        let linked = [self.data.join("member"), from_dir.join("log"), from_dir.join("store")];
        if let Some(link) = linked.iter().find(|it| it.is_symlink()) {
            return Err(format!(
                "{} is a symbolic link; put the directory in its place",
                link.display()
            ));
        }
        let taken =
            MOVED_FILES.iter().map(|it| to_dir.join(it)).find(|it| it.symlink_metadata().is_ok());
        taken.map_or(Ok(()), |it| Err(format!("{} is in the way; move it", it.display())))
    }

    /// Completes a conversion that was interrupted. The caller has locked the data.
    pub(crate) fn finish_conversion(&self) -> Result<(), HomeError> {
        let Some(Record { to }) = Record::read(self)? else { return Ok(()) };
        tracing::info!("completing the conversion to the layout `{to}`");
        self.move_files(to)
    }

    pub(crate) fn has_interrupted_conversion(&self) -> bool {
        is_interrupted(&self.data)
    }

    fn move_files(&self, to: Layout) -> Result<(), HomeError> {
        let (top, below) = (&self.data, &Layout::Member.engine_dir(&self.data));
        let (from_dir, to_dir) = if to == Layout::Member { (top, below) } else { (below, top) };
        // Somebody may have replaced `member` since an interruption.
        if MOVED_FILES.iter().any(|it| top.join(it).exists() && below.join(it).exists()) {
            return Err(io_error("convert", top)(io::Error::other(BOTH_LAYOUTS)));
        }
        if to == Layout::Member {
            write_member_guards(top)?;
            to.create(top)?;
        }
        for name in MOVED_FILES {
            abort_if_requested("convert", name);
            let (path, target) = (from_dir.join(name), to_dir.join(name));
            if path.symlink_metadata().is_ok() {
                fs::rename(&path, target).map_err(io_error("move", &path))?;
                sync_dir(to_dir).and_then(|()| sync_dir(from_dir))?;
            }
        }
        abort_if_requested("convert", "after");
        if to == Layout::Top {
            remove_emptied_dir(below).map_err(io_error("delete", below))?;
            write_guard(top)?;
            remove_member_guards(top)?;
        }
        Record::remove(self)
    }
}

/// Deletes a directory with the number of the layout, and with the drafts of small files, which are hidden.
fn remove_emptied_dir(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if path.ends_with(NUMBER_FILE) || path.extension().is_some_and(|it| it == "new") {
            fs::remove_file(path)?;
        }
    }
    fs::remove_dir(dir)?;
    fs::File::open(dir.with_file_name("."))?.sync_all()
}
