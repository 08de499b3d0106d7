//! Converts the data of a stopped member from one layout to the other, by renaming its files.
//!
//! The mark is set first and removed last. While it exists, the data counts as unknown, and the next start
//! completes the conversion. The guards of layout 2 are there whenever a file is below `member/`, so neither
//! etcd nor a release without that layout starts from a part of the data.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use quorate_cluster::with_causes;
use quorate_home::data::{
    self, BOTH_LAYOUTS, EngineKind, LAYOUT_NUMBER_FILE, STAMP_COPY_FILE, Work,
    check_member_dir_movable,
};
use quorate_home::files::sync_dir;
use quorate_home::{HomeError, Layout, NodeHome, io_error, lock_unused_data, wal};
use quorate_io::test_abort::abort_if_requested;
use serde::{Deserialize, Serialize};

use crate::import;
use crate::start::lone_founder;

/// All that belongs to the engine's data.
const MOVED_FILES: [&str; 5] =
    [STAMP_COPY_FILE, lone_founder::RECORD_FILE, import::RESTORED_RECORD_FILE, "store", "log"];

/// The content of the mark of [`Work::Conversion`].
#[derive(Serialize, Deserialize)]
struct Mark {
    to: Layout,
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

/// Converts the data of a home to this layout. Returns false if it has that already.
///
/// # Errors
///
/// [`ConversionError`].
pub fn convert_layout(home: &NodeHome, to: Layout) -> Result<bool, ConversionError> {
    let data = home.data_dir();
    let Some(_lock) = lock_unused_data(&data).map_err(io_error("open", &data))? else {
        let why = "a member runs on it; stop that first, and keep it from being restarted";
        return Err(ConversionError::Refused(why.to_owned()));
    };
    check_owner(&data).map_err(ConversionError::Refused)?;

    if !Work::Conversion.is_unfinished(&data) {
        check_convertible(home, to).map_err(ConversionError::Refused)?;
        if Layout::of(&data) == to {
            return Ok(false);
        }
    }

    Work::Conversion.set_mark(&data, &Mark { to })?;
    move_files(&data, to)?;
    Ok(true)
}

/// Completes a conversion that was interrupted. The caller has locked the data.
pub(crate) fn finish(data: &Path) -> Result<(), HomeError> {
    let Some(Mark { to }) = Work::Conversion.read_mark(data)? else { return Ok(()) };

    tracing::info!("completing the conversion to the layout `{to}`");
    move_files(data, to)
}

/// New directories would belong to this user, and root must not follow the links of another.
fn check_owner(data: &Path) -> Result<(), String> {
    let logs = [Layout::Top, Layout::Member].map(|layout| layout.engine_dir(data).join("log"));
    let Some(log) = logs.iter().find_map(|path| path.symlink_metadata().ok()) else {
        return Ok(());
    };

    let owner = log.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return Err(format!("it belongs to the user {owner}; run this as that user"));
    }
    Ok(())
}

fn check_convertible(home: &NodeHome, to: Layout) -> Result<(), String> {
    let data = &home.data_dir();
    if data.join(LAYOUT_NUMBER_FILE).exists() {
        return Err("it lies within a data directory; name the one that has `member`".into());
    }
    if Work::Import.is_unfinished(data) || Work::Recovery.is_unfinished(data) {
        return Err("an import or a recovery is not complete; start the member once".into());
    }

    let ids = data::read_ids(data).map_err(|error| with_causes(&error))?;
    if ids.is_none_or(|ids| ids.engine != EngineKind::Embedded) {
        return Err("it has no data of Quorate's engine; name a member's data directory".into());
    }
    if Layout::of(data) == to {
        return Ok(());
    }

    if home.config_env_path().exists() && to == Layout::Member {
        return Err("`quorate up` or the operator manages it; use their backups".into());
    }
    if wal::has_segments(&data.join("member")).unwrap_or(true) {
        return Err("an etcd has run there too; start the member, which says what to do".into());
    }
    check_files_movable(data, to)
}

fn check_files_movable(data: &Path, to: Layout) -> Result<(), String> {
    check_member_dir_movable(data)?;

    let from_dir = data::engine_dir(data);
    for dir in [data.join("member"), from_dir.join("log"), from_dir.join("store")] {
        if dir.is_symlink() {
            let link = dir.display();
            return Err(format!("{link} is a symbolic link; put the directory in its place"));
        }
    }

    for name in MOVED_FILES {
        let target = to.engine_dir(data).join(name);
        if target.symlink_metadata().is_ok() {
            return Err(format!("{} is in the way; move it", target.display()));
        }
    }
    Ok(())
}

fn move_files(data: &Path, to: Layout) -> Result<(), HomeError> {
    // Somebody may have replaced `member` since an interruption.
    let below = &Layout::Member.engine_dir(data);
    if MOVED_FILES.iter().any(|name| data.join(name).exists() && below.join(name).exists()) {
        return Err(io_error("convert", data)(io::Error::other(BOTH_LAYOUTS)));
    }

    if to == Layout::Member {
        data::write_member_guards(data)?;
        data::create_layout(data, to)?;
    }

    let from_dir = if to == Layout::Member { data } else { below };
    let to_dir = to.engine_dir(data);
    for name in MOVED_FILES {
        abort_if_requested("convert", name);
        let path = from_dir.join(name);
        if path.symlink_metadata().is_ok() {
            fs::rename(&path, to_dir.join(name)).map_err(io_error("move", &path))?;
            sync_dir(&to_dir)?;
            sync_dir(from_dir)?;
        }
    }
    abort_if_requested("convert", "after");

    if to == Layout::Top {
        remove_emptied_dir(below).map_err(io_error("delete", below))?;
        data::write_guard(data)?;
        data::remove_member_guards(data)?;
    }
    Work::Conversion.remove_mark(data)
}

/// Deletes a directory with the number of the layout, and with the drafts of small files, which are hidden.
fn remove_emptied_dir(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    for entry in entries {
        let path = entry?.path();
        let is_draft = path.extension().is_some_and(|extension| extension == "new");
        if is_draft || path.ends_with(LAYOUT_NUMBER_FILE) {
            fs::remove_file(path)?;
        }
    }

    fs::remove_dir(dir)?;
    fs::File::open(dir.with_file_name("."))?.sync_all()
}
