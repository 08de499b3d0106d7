//! Data of former members that was set aside, which means that it is renamed and kept.
//!
//! A set-aside is a directory `aside/MEMBER-TIME/` with the data of one member and its stamp, the
//! file that says whose data it is. Data is set aside by renaming it, so it takes no additional
//! space. `moving` sets data aside, `restoring` puts it back, and `prune` deletes it.

mod listing;
mod moving;
mod prune;
mod restoring;

use quorate_cluster::{FoundingId, MemberId, MemberList};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::listing::{SetAside, list};
pub use self::moving::{
    move_any_data_files, move_unused_etcd, set_any_data_aside, set_aside, set_leftovers_aside,
};
pub use self::prune::{
    Retention, delete, finish_deleting, keep_all, retention, retention_on_request,
};
pub use self::restoring::{member_before_restore, restore};
use crate::as_member::Task;
use crate::error::HomeError;
use crate::node_home::{HomeLock, NodeHome};

/// Work on set-asides that root leaves to the member's user.
#[derive(Debug, Serialize, Deserialize)]
pub enum AsideTask {
    /// [`retention`].
    Retention(MemberList, Option<FoundingId>),
    /// [`retention_on_request`].
    RetentionOnRequest,
    /// [`delete`].
    DeleteSetAsides(Vec<SetAside>),
    /// [`set_aside`].
    SetAside(MemberId),
    /// [`set_any_data_aside`].
    SetAnyDataAside,
    /// [`restore`].
    RestoreSetAside(String),
}

impl Task for AsideTask {}

impl AsideTask {
    /// Does the task in the child process.
    ///
    /// # Errors
    ///
    /// Those of the function that it names.
    pub fn run(self, home: &NodeHome, lock: &HomeLock) -> Result<Value, HomeError> {
        Ok(match self {
            AsideTask::Retention(members, founding) => json!(retention(home, &members, founding)?),
            AsideTask::RetentionOnRequest => json!(retention_on_request(home)?),
            AsideTask::DeleteSetAsides(asides) => json!(delete(home, &asides)?),
            AsideTask::SetAside(member) => json!(set_aside(home, lock, member)?),
            AsideTask::SetAnyDataAside => json!(set_any_data_aside(home, lock)?),
            AsideTask::RestoreSetAside(name) => json!(restore(home, lock, &name)?),
        })
    }
}
