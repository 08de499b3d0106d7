//! Where in a data directory the embedded engine's files are.
//!
//! ```text
//! layout 1, top      DATA/{log, store, quorate-stamp.json}
//! layout 2, member   DATA/member/quorate/{log, store, quorate-stamp.json, layout.json}
//! ```
//!
//! Runbooks for etcd copy, move and replace `member/`, and only in layout 2 is that the data. Existing data
//! keeps its layout until somebody converts it, because people may delete `member/` in layout 1.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use crate::error::HomeError;
use crate::files::write_json;

/// The directory of the engine's files in layout 2.
const ENGINE_DIR: &str = "member/quorate";
/// The file in that directory which has the number of the layout.
pub const LAYOUT_NUMBER_FILE: &str = ".layout.json";
const MEMBER_LAYOUT_NUMBER: u32 = 2;
/// What is wrong with a data directory that has data in both layouts, and what to do.
pub const BOTH_LAYOUTS: &str = "it has one member's data below `member`, and another's beside it; to go on \
    with the first, move `log`, `store` and `quorate-stamp.json` out of it, and otherwise `member`";
/// How much of the file with the number is read.
const MAX_NUMBER_FILE_BYTES: u64 = 4096;

/// The layout of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Layout {
    /// The files are at the top of the data directory, and `member/` has only the guard against etcd.
    #[default]
    Top,
    /// All files are below `member/`, as etcd's are.
    Member,
}

#[derive(Serialize, Deserialize)]
struct Number {
    format: u32,
}

impl Layout {
    /// The layout of existing data. A `member/` that cannot be read may be an etcd's beside layout 1, and is
    /// reported when it is searched for a log.
    pub fn of(data: &Path) -> Layout {
        if data.join(ENGINE_DIR).symlink_metadata().is_ok() { Layout::Member } else { Layout::Top }
    }

    /// The directory with `log`, `store` and the copy of the stamp.
    pub fn engine_dir(self, data: &Path) -> PathBuf {
        match self {
            Layout::Top => data.to_owned(),
            Layout::Member => data.join(ENGINE_DIR),
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Layout::Top => "top",
            Layout::Member => "member",
        })
    }
}

impl FromStr for Layout {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Layout, Self::Err> {
        match text {
            "top" => Ok(Layout::Top),
            "member" => Ok(Layout::Member),
            _ => Err("write `member` or `top`"),
        }
    }
}

/// The directory with the engine's files, in the layout that a data directory has.
pub fn engine_dir(data: &Path) -> PathBuf {
    Layout::of(data).engine_dir(data)
}

/// The directory of the embedded engine's log.
pub fn log_dir(data: &Path) -> PathBuf {
    engine_dir(data).join("log")
}

/// Records in the directory of the engine's files that it has layout 2.
pub(super) fn write_layout_number(engine_dir: &Path) -> Result<(), HomeError> {
    write_json(engine_dir, LAYOUT_NUMBER_FILE, &Number { format: MEMBER_LAYOUT_NUMBER })
}

/// Refuses work that renames `member` if that is a mount point, and says so if it is a link.
///
/// # Errors
///
/// What is wrong and what to do, in words.
pub fn check_member_dir_movable(data: &Path) -> Result<(), String> {
    let member = data.join("member");
    let Ok(found) = statx(CWD, &member, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE) else {
        return Ok(());
    };

    let shown = member.display();
    if found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
        return Err(format!(
            "{shown} is a mount point, and cannot be replaced; mount its disk one level up"
        ));
    }
    if member.is_symlink() {
        tracing::warn!("{shown} is a symbolic link, and is replaced by a directory on this disk");
    }
    Ok(())
}

/// Refuses a data directory of which it is not known where the data is.
pub(super) fn check_layout(data: &Path) -> io::Result<()> {
    if Layout::of(data) == Layout::Top {
        return Ok(());
    }
    if !matches!(quorate_engine::log::read_ids(&data.join("log")), Ok(None)) {
        return Err(io::Error::other(BOTH_LAYOUTS));
    }

    // The file is missing if the first start has ended early.
    let file = match fs::File::open(data.join(ENGINE_DIR).join(LAYOUT_NUMBER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => io::BufReader::new(io::Read::take(file?, MAX_NUMBER_FILE_BYTES)),
    };
    let why = match serde_json::from_reader(file) {
        Ok(Number { format: MEMBER_LAYOUT_NUMBER }) => return Ok(()),
        Ok(Number { format }) => format!("it has layout {format}; run the release that wrote it"),
        Err(error) => format!(
            "{ENGINE_DIR}/{LAYOUT_NUMBER_FILE} cannot be understood ({error}); restore it, or delete it if no \
             later release has run here"
        ),
    };
    Err(io::Error::other(why))
}
