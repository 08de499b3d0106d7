//! Deletes data that was set aside. Without a person, only that of removed members of the running
//! cluster is deleted (safety 13).

use std::{fs, io};

use quorate_cluster::{DataOwner, Disk, FoundingId, MemberList};
use serde::{Deserialize, Serialize};

use super::Task;
use super::aside::list_dir;
use super::{HomeError, NodeHome, SetAside, io_error, read_json, write_json};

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

impl SetAside {
    /// Whose data this is, by its log or else by its stamp; `None` if that cannot be read.
    fn owner(&self) -> Option<DataOwner> {
        // A set-aside has the layout of a home.
        let home = NodeHome::new(&self.path);
        match home.disk() {
            Disk::Holds(it) | Disk::Stale { log: it } | Disk::Damaged { stamp: it } => Some(it),
            Disk::Empty => {
                let stamp = home.read_stamp_in_data_dir().ok()?;
                Some(stamp.or_else(|| home.read_stamp().ok()?)?.data_owner())
            }
            Disk::Foreign(_) | Disk::Unknown(_) => None,
        }
    }
}

impl NodeHome {
    /// Leaves the deletion of all present set-asides to a person. After a recovery, they may have
    /// writes that exist nowhere else.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn keep_set_asides(&self) -> Result<(), HomeError> {
        let names: Vec<_> = self.set_asides()?.into_iter().map(|it| it.name).collect();
        write_json(self.dir(), KEPT_FILE, &names)
    }

    fn kept_by_recovery(&self) -> Result<Vec<String>, HomeError> {
        Ok(read_json(&self.dir().join(KEPT_FILE))?.unwrap_or_default())
    }

    /// What may be deleted without a person, given a member list that a quorum has confirmed.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the set-asides cannot be listed.
    pub fn retention(
        &self,
        list: &MemberList,
        founding: Option<FoundingId>,
    ) -> Result<Retention, HomeError> {
        if let Some(result) = self.delegate(|| Task::Retention(list.clone(), founding), None) {
            return result;
        }
        let (kept, mut retention) = (self.kept_by_recovery()?, Retention::default());
        for aside in self.set_asides()?.into_iter().filter(|it| !kept.contains(&it.name)) {
            let reason = match aside.owner() {
                Some(owner) => owner.reason_to_keep(list, founding),
                None => Some("data of an unknown member".to_owned()),
            };
            retention.add(aside, reason);
        }
        Ok(retention)
    }

    /// What a person's request deletes: everything but the data of a cluster that is neither this
    /// node's nor one that a recovery has ended.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the set-asides cannot be listed, or the stamp cannot be read.
    pub fn retention_on_request(&self) -> Result<Retention, HomeError> {
        if let Some(result) = self.delegate(|| Task::RetentionOnRequest, None) {
            return result;
        }
        let (kept, stamp) = (self.kept_by_recovery()?, self.read_stamp()?);
        let mut retention = Retention::default();
        for aside in self.set_asides()? {
            let foreign = aside.owner().filter(|owner| {
                !kept.contains(&aside.name)
                    && stamp.is_some_and(|it| !owner.is_of_cluster(it.cluster, it.founding))
            });
            let reason = foreign.map(|it| format!("data of another cluster, {}", it.cluster));
            retention.add(aside, reason);
        }
        Ok(retention)
    }

    /// Deletes these set-asides.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn delete_set_asides(&self, asides: &[SetAside]) -> Result<(), HomeError> {
        if let Some(result) = self.delegate(|| Task::DeleteSetAsides(asides.to_owned()), None) {
            return result;
        }
        for aside in asides {
            // The directory is renamed first, so that half-deleted data is never restored.
            let deleting = aside.path.with_file_name(format!("{DELETING_PREFIX}{}", aside.name));
            fs::rename(&aside.path, &deleting).map_err(io_error("delete", &aside.path))?;
        }
        self.finish_pruning()
    }

    /// Deletes the directories that [`NodeHome::delete_set_asides`] has renamed, also in an earlier
    /// process that was killed.
    pub(crate) fn finish_pruning(&self) -> Result<(), HomeError> {
        for dir in self.aside_dirs() {
            for path in list_dir(&dir)? {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                if name.starts_with(DELETING_PREFIX) {
                    match fs::remove_dir_all(&path) {
                        // `quorate up` and `quorate aside prune` may do this at the same time.
                        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                        other => other.map_err(io_error("delete", &path))?,
                    }
                }
            }
        }
        Ok(())
    }
}
