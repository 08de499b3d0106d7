//! Determines whose data is on the disk, by comparing three sources: the stamp, which is a file in
//! the node's home with the IDs of its cluster and member, the copy of the stamp in the data
//! directory, and the IDs in the engine's log.

use std::path::Path;

use quorate_cluster::{DataOwner, Disk};

use crate::data::{self, DataIds, Work, engine_files, has_engine_files, unrelated_files};
use crate::error::HomeError;
use crate::node_home::NodeHome;
use crate::stamp::{Stamp, ignore_corrupt_stamp};
use crate::wal::WalError;

pub(super) fn read_disk(home: &NodeHome) -> Result<Disk, HomeError> {
    let found = read_data_dir(home)?;

    // The data of an adopted etcd may only seem to be missing.
    if let Some(why) = home.describe_unreachable_data(&found)? {
        return Ok(Disk::Unknown(why));
    }
    Ok(found)
}

fn read_data_dir(home: &NodeHome) -> Result<Disk, HomeError> {
    let data = home.data_dir();
    if let Err(why) = Work::SnapshotRestore.check_data_usable(&data) {
        return Ok(Disk::Foreign(why));
    }
    if let Err(why) = Work::Import.check_data_usable(&data) {
        return Ok(Disk::Unknown(why));
    }
    if engine_files(&data)?.is_empty() {
        return Ok(find_misplaced_data(&data)?.map_or(Disk::Empty, Disk::Foreign));
    }

    // A stamp counts as missing if it cannot be parsed, so that no data is moved because of it.
    let stamp = ignore_corrupt_stamp(home.read_stamp())?;
    let copy = ignore_corrupt_stamp(home.read_stamp_in_data_dir())?;

    match data::read_ids(&data) {
        Ok(Some(ids)) => Ok(compare_stamps_with_log(&data, stamp, copy, ids)),
        Ok(None) if stamp.or(copy).is_some() || !has_engine_files(&data)? => Ok(Disk::Empty),
        Ok(None) => Ok(Disk::Foreign(describe_files_without_log(&data))),
        Err(WalError::Io { path, source }) => Err(HomeError::Io { action: "read", path, source }),
        Err(WalError::Damaged(defect)) => Ok(match stamp.or(copy) {
            Some(known) => Disk::Damaged { stamp: known.data_owner() },
            None => Disk::Foreign(format!("without a stamp, and damaged: {defect}")),
        }),
    }
}

fn compare_stamps_with_log(
    data: &Path,
    stamp: Option<Stamp>,
    copy: Option<Stamp>,
    ids: DataIds,
) -> Disk {
    let DataIds { cluster, member, .. } = ids;

    match (stamp, copy) {
        (Some(stamp), Some(copy)) if stamp == copy && ids.matches(&stamp) => {
            Disk::Holds(stamp.data_owner())
        }
        (None, None) => Disk::Foreign(format!(
            "{} holds data of member {member} of cluster {cluster} that was not started here",
            data.display()
        )),
        // The copy of the stamp is written into the data directory before the engine first runs.
        // If it is missing, the data came from elsewhere.
        _ => {
            let founding = copy.filter(|copy| ids.matches(copy)).and_then(|copy| copy.founding);
            Disk::Stale { log: DataOwner { cluster, member, founding } }
        }
    }
}

fn describe_files_without_log(data: &Path) -> String {
    let shown = data.display();
    if data::has_guard(data) {
        format!(
            "{shown} has only the guard against etcd, and lacks the data, which is in member/quorate or \
             in `log` and `store`"
        )
    } else {
        format!("{shown} holds files, and no member's data")
    }
}

/// Looks for a member's data near a data directory that has none itself: somebody may have named
/// the directory one level too high or too low. Starting an empty member there would look as if all
/// keys were lost. Returns where the data is, in words.
fn find_misplaced_data(data: &Path) -> Result<Option<String>, HomeError> {
    for path in unrelated_files(data)? {
        if is_inner_part_of_etcd_data(&path) {
            return Ok(Some(format!(
                "{} lies within a member's data directory, which is one further up",
                data.display()
            )));
        }

        // A directory that cannot be read may have a member's data too.
        if path.is_dir() && !matches!(data::read_ids(&path), Ok(None)) {
            return Ok(Some(format!("the data of a member lies in {}", path.display())));
        }
    }
    Ok(None)
}

fn is_inner_part_of_etcd_data(path: &Path) -> bool {
    if path.extension().is_some_and(|extension| extension == "wal") {
        return true;
    }
    if path.is_dir() {
        path.ends_with("wal") || path.ends_with("snap")
    } else {
        path.ends_with("db")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::write_json;

    #[test]
    fn adopted_data_is_unknown_without_its_link_or_with_a_later_format() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let data = dir.join("elsewhere");
        let mut service = serde_json::json!({
            "state": "Managed", "program": "etcd", "userId": 0, "groupId": 0, "dataDir": data,
            "reservedSettings": {},
        });
        let is_unknown =
            |cause| matches!(NodeHome::new(dir).disk(), Disk::Unknown(why) if why.contains(cause));

        write_json(dir, "service.json", &service).unwrap();
        assert!(is_unknown("symbolic link"));
        assert_eq!(NodeHome::new(dir).link_data_dir(&data).unwrap().disk(), Disk::Empty);

        service["format"] = 2.into();
        write_json(dir, "service.json", &service).unwrap();
        assert!(is_unknown("format 2"));
    }
}
