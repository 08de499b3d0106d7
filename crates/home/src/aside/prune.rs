//! Deletes data that was set aside. Without a person, only that of removed members of the running
//! cluster is deleted (safety 13).

use std::fs;

use quorate_cluster::{DataOwner, Disk, FoundingId, MemberList};
use serde::{Deserialize, Serialize};

use super::AsideTask;
use super::listing::{SetAside, aside_dirs, list};
use crate::as_member::delegate;
use crate::error::{HomeError, io_error};
use crate::files::{delete_dir, list_dir, read_json, write_json};
use crate::node_home::NodeHome;

/// Data that was set aside gets this prefix to its name before it is deleted, so that it is no
/// longer listed and cannot be restored.
const DELETING_PREFIX: &str = ".pruned-";
/// A file with the names of the set-asides that a recovery has left.
const KEPT_FILE: &str = "kept.json";

/// The set-asides of a home, by whether they may be deleted.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Retention {
    /// Those that may be deleted, oldest first.
    pub prunable: Vec<SetAside>,
    /// A sentence for each one that is kept unexpectedly: what it is, and how to use it.
    pub warnings: Vec<String>,
}

impl Retention {
    /// The prunable set-asides without the `keep` newest ones.
    pub fn surplus(&self, keep: usize) -> &[SetAside] {
        &self.prunable[..self.prunable.len().saturating_sub(keep)]
    }

    fn add(&mut self, aside: SetAside, reason_to_keep: Option<String>) {
        let Some(what) = reason_to_keep else { return self.prunable.push(aside) };
        let path = aside.path.display();
        self.warnings.push(format!(
            "{path} is kept, because it has {what}; `quorate aside restore` puts it back, and \
             `quorate aside prune --force` deletes it"
        ));
    }
}

/// Whose data a set-aside has, by its log or else by its stamp; `None` if that cannot be read.
fn owner_of(aside: &SetAside) -> Option<DataOwner> {
    // A set-aside has the layout of a home.
    let home = NodeHome::new(&aside.path);

    match home.disk() {
        Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
            Some(owner)
        }
        Disk::Empty => {
            let stamp = match home.read_stamp_in_data_dir().ok()? {
                Some(copy) => copy,
                None => home.read_stamp().ok()??,
            };
            Some(stamp.data_owner())
        }
        Disk::Foreign(_) | Disk::Unknown(_) => None,
    }
}

/// Leaves the deletion of all present set-asides to a person. After a recovery, they may have
/// writes that exist nowhere else.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn keep_all(home: &NodeHome) -> Result<(), HomeError> {
    let names: Vec<_> = list(home)?.into_iter().map(|aside| aside.name).collect();
    write_json(home.dir(), KEPT_FILE, &names)
}

fn read_kept_names(home: &NodeHome) -> Result<Vec<String>, HomeError> {
    Ok(read_json(&home.dir().join(KEPT_FILE))?.unwrap_or_default())
}

/// What may be deleted without a person, given a member list that a quorum has confirmed.
///
/// # Errors
///
/// [`HomeError`] if the set-asides cannot be listed.
pub fn retention(
    home: &NodeHome,
    members: &MemberList,
    founding: Option<FoundingId>,
) -> Result<Retention, HomeError> {
    if let Some(result) = delegate(home, &AsideTask::Retention(members.clone(), founding), None) {
        return result;
    }

    let kept = read_kept_names(home)?;
    let mut retention = Retention::default();
    for aside in list(home)? {
        if kept.contains(&aside.name) {
            continue;
        }

        let reason_to_keep = match owner_of(&aside) {
            Some(owner) => owner.reason_to_keep(members, founding),
            None => Some("data of an unknown member".to_owned()),
        };
        retention.add(aside, reason_to_keep);
    }
    Ok(retention)
}

/// What a person's request deletes: everything but the data of a cluster that is neither this
/// node's nor one that a recovery has ended.
///
/// # Errors
///
/// [`HomeError`] if the set-asides cannot be listed, or the stamp cannot be read.
pub fn retention_on_request(home: &NodeHome) -> Result<Retention, HomeError> {
    if let Some(result) = delegate(home, &AsideTask::RetentionOnRequest, None) {
        return result;
    }

    let kept = read_kept_names(home)?;
    let stamp = home.read_stamp()?;
    let mut retention = Retention::default();
    for aside in list(home)? {
        let reason_to_keep = if let Some(owner) = owner_of(&aside)
            && let Some(stamp) = stamp
            && !kept.contains(&aside.name)
            && !owner.is_of_cluster(stamp.cluster, stamp.founding)
        {
            Some(format!("data of another cluster, {}", owner.cluster))
        } else {
            None
        };
        retention.add(aside, reason_to_keep);
    }
    Ok(retention)
}

/// Deletes these set-asides.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn delete(home: &NodeHome, asides: &[SetAside]) -> Result<(), HomeError> {
    if let Some(result) = delegate(home, &AsideTask::DeleteSetAsides(asides.to_owned()), None) {
        return result;
    }

    // Each directory is renamed first, so that half-deleted data is never restored.
    for aside in asides {
        let deleting = aside.path.with_file_name(format!("{DELETING_PREFIX}{}", aside.name));
        fs::rename(&aside.path, &deleting).map_err(io_error("delete", &aside.path))?;
    }
    finish_deleting(home)
}

/// Deletes the directories that [`delete`] has renamed, also in an earlier process that was killed.
/// `quorate up` and `quorate aside prune` may do this at the same time.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn finish_deleting(home: &NodeHome) -> Result<(), HomeError> {
    for dir in aside_dirs(home) {
        for path in list_dir(&dir)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with(DELETING_PREFIX) {
                delete_dir(&path)?;
            }
        }
    }
    Ok(())
}
