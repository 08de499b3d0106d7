//! A member's data directory, given its path: which files in it are an engine's, where they lie, and
//! what its log says. Nothing here knows the node's home.

mod entries;
mod etcd_check;
pub(crate) mod growing_log;
mod guard;
mod layout;
mod logs;
mod unfinished;
mod volume;
mod watch;

use std::fs::File;
use std::path::Path;

use quorate_engine::snapshot_file::{self, FileError};

pub use self::entries::{engine_files, move_engine_files};
pub(crate) use self::entries::{has_engine_files, has_only_stamp_copy, unrelated_files};
pub use self::etcd_check::{CheckOptions, EtcdCheck, NotChecked, find_etcd_damage, has_etcd_data};
pub use self::guard::{
    create_layout, find_missing_guards, has_guard, remove_member_guards, write_guard,
    write_member_guards,
};
pub use self::layout::{
    BOTH_LAYOUTS, LAYOUT_NUMBER_FILE, Layout, check_member_dir_movable, engine_dir, log_dir,
};
pub(crate) use self::logs::has_unused_log;
pub use self::logs::{DataIds, EngineKind, check_log, read_embedded_ids, read_ids};
pub use self::unfinished::{ForcedSwitch, Work};
pub(crate) use self::volume::{free_bytes, measure_volume};
pub use self::watch::DataWatch;

/// The name of the copy of the stamp. The copy shows whose data this is, also if the data was moved
/// here from elsewhere. etcd ignores files that it does not know.
pub const STAMP_COPY_FILE: &str = "quorate-stamp.json";
/// The database of an upstream etcd, which it locks while it runs.
pub const ETCD_DATABASE: &str = "member/snap/db";
/// The directory for files of `quorate` that cannot lie outside of the data directory. Because its
/// name begins with a dot, it is not taken for data.
pub(crate) const INNER_HOME_DIR: &str = ".quorate";
/// The file that exists from the first start of an upstream etcd until it has written a log.
pub(crate) const FIRST_START_MARKER: &str = "member/first-start";

/// The revision in etcd's database. Its log may have a few later ones.
///
/// # Errors
///
/// The database is missing, damaged or cannot be read.
pub fn read_etcd_revision(data: &Path) -> Result<i64, FileError> {
    let database = File::open(data.join(ETCD_DATABASE))?;
    let summary = snapshot_file::read_records(database, |_| Ok::<_, FileError>(()))?;
    Ok(summary.revision)
}
