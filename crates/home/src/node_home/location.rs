//! Finds the home of a node that was started with a data directory only, as etcd is.
//!
//! ```text
//! data directory   home
//! DIR/data         DIR
//! X                X.quorate, beside the data directory
//! X                X/.quorate, if the user cannot write beside the data directory
//! ```
//!
//! Packages and containers often give their user the data directory and nothing above it.
//!
//! A data directory has the same home however its path is written. If one of these homes exists and
//! has a stamp (`member.json`, which says whose data the node has), that one is used, even if the
//! rule above gives another one. An earlier release may have created it.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};

use crate::data::INNER_HOME_DIR;
use crate::stamp::STAMP_FILE;

/// The directory of the home that belongs to a data directory.
pub(super) fn find_home_dir(data: &Path) -> PathBuf {
    let as_named: PathBuf = data.components().collect();
    let data = canonical_path(data);
    let default = default_home_dir(&data);
    let inside = data.join(INNER_HOME_DIR);

    let candidates = [
        default.clone(),
        parent_or_sibling_home_dir(&as_named),
        parent_or_sibling_home_dir(&data),
        inside.clone(),
    ];
    if let Some(stamped) = candidates.into_iter().find(|dir| is_stamped(dir)) {
        return stamped;
    }

    if can_be_created(&default) { default } else { inside }
}

/// The canonical path of a directory: absolute, without `.` and doubled slashes, and with symbolic
/// links followed in the part that exists.
pub(super) fn canonical_path(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let mut existing: PathBuf = dir.components().collect();
    let mut missing = Vec::new();
    loop {
        if let Ok(found) = existing.canonicalize() {
            return missing.iter().rev().fold(found, |path, name| path.join(name));
        }
        let Some(name) = existing.file_name().map(OsStr::to_owned) else {
            return dir.components().collect();
        };
        missing.push(name);
        existing.pop();
    }
}

/// The parent of a directory called `data`, and otherwise `DIR.quorate` beside it. `/data` gets
/// `/data.quorate`, because its parent is the root directory.
fn default_home_dir(data: &Path) -> PathBuf {
    let around = parent_or_sibling_home_dir(data);
    if around.parent().is_some() { around } else { sibling_home_dir(data) }
}

/// The parent of a directory called `data`, even if that is the root directory, and otherwise
/// `DIR.quorate` beside it.
fn parent_or_sibling_home_dir(data: &Path) -> PathBuf {
    match (data.file_name(), data.parent()) {
        (Some(name), Some(parent)) if name == "data" => parent.to_owned(),
        _ => sibling_home_dir(data),
    }
}

fn sibling_home_dir(data: &Path) -> PathBuf {
    let mut dir = data.as_os_str().to_owned();
    dir.push(".quorate");
    dir.into()
}

/// Whether a directory has a stamp, the file that says whose data a node has, and so is the home of
/// a node that has run. If that cannot be checked, the answer is yes, and the start fails later
/// with an error that names the unreadable file.
fn is_stamped(dir: &Path) -> bool {
    match std::fs::symlink_metadata(dir.join(STAMP_FILE)) {
        Ok(_) => true,
        Err(error) => {
            !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        }
    }
}

/// Whether this user may create the directory, or write in it if it exists.
fn can_be_created(dir: &Path) -> bool {
    let may_write = |dir: &Path| {
        let access = Access::WRITE_OK | Access::EXEC_OK;
        accessat(CWD, dir, access, AtFlags::EACCESS).is_ok()
    };
    let nearest_existing = dir.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok());
    nearest_existing.is_some_and(may_write)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::NodeHome;

    #[test]
    fn a_data_dir_has_one_home_however_its_path_is_written() {
        let root = tempfile::tempdir().unwrap();
        let top = root.path().canonicalize().unwrap();
        let home = top.join("etcd.quorate");
        let home_of = |path: &str| NodeHome::of_data_dir(&top.join(path));
        let assert_found = |found: NodeHome| {
            assert_eq!((found.dir(), found.data_dir()), (home.as_path(), top.join("etcd")));
        };
        for there in [false, true] {
            for path in ["etcd", "etcd/", "etcd//", "etcd/.", "./etcd", ".//etcd/./"] {
                assert_found(home_of(path));
            }
            if !there {
                fs::create_dir(top.join("etcd")).unwrap();
                symlink("etcd", top.join("link")).unwrap();
            }
        }
        assert_found(home_of("link"));
        assert_found(home_of("link/../etcd"));
        // The home that an earlier release created beside the link is used as long as the default
        // one has no `member.json`.
        fs::create_dir(top.join("link.quorate")).unwrap();
        fs::write(top.join("link.quorate/member.json"), "{}").unwrap();
        assert_eq!(home_of("link/").dir(), top.join("link.quorate"));
        fs::create_dir(&home).unwrap();
        fs::write(home.join("member.json"), "{}").unwrap();
        assert_found(home_of("link"));

        assert_eq!(home_of("node/data/").dir(), top.join("node"));
        assert_eq!(NodeHome::of_data_dir(Path::new("/data")).dir(), Path::new("/data.quorate"));
    }
}
