//! Reads a node's data to find out whose it is and how far its log goes. If the member has a user of its
//! own, [that user reads](crate::as_member).

mod owner;
mod unverified;

use std::fs::File;

use quorate_cluster::etcd_files::DataDamage;
use quorate_cluster::{Disk, NodeLog, with_causes};
use quorate_engine::snapshot_file::read_bookkeeping;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

pub use self::unverified::{UnverifiedData, find_moved_data, find_unverified_data};
use crate::as_member::{Task, delegate};
use crate::data::{self, DataIds, ETCD_DATABASE};
use crate::error::{HomeError, io_error};
use crate::node_home::NodeHome;
use crate::wal::{self, LogSummary, WalReport};

/// Held while a log is read, so that many requests at once do not take the disk from the engine.
static READING: Mutex<()> = Mutex::const_new(());

/// A reading that root leaves to the member's user.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ReadTask {
    /// [`NodeHome::disk`].
    Disk,
    /// [`NodeHome::log_ids`].
    LogIds,
    /// [`NodeHome::check_log`].
    CheckLog,
    /// [`NodeHome::find_etcd_damage`].
    FindEtcdDamage,
    /// [`NodeHome::summarize_log`].
    SummarizeLog,
    /// [`NodeHome::stored_cluster_version`].
    StoredClusterVersion,
}

impl Task for ReadTask {
    fn is_short(&self) -> bool {
        matches!(self, ReadTask::Disk | ReadTask::LogIds)
    }
}

impl ReadTask {
    /// Does the task in the child process.
    ///
    /// # Errors
    ///
    /// Those of the method that it names.
    pub fn run(self, home: &NodeHome) -> Result<Value, HomeError> {
        Ok(match self {
            ReadTask::Disk => json!(home.disk()),
            ReadTask::LogIds => json!(home.log_ids()?),
            ReadTask::CheckLog => json!(home.check_log()?),
            ReadTask::FindEtcdDamage => json!(home.find_etcd_damage()?),
            ReadTask::SummarizeLog => json!(home.summarize_log()?),
            ReadTask::StoredClusterVersion => json!(home.stored_cluster_version()?),
        })
    }
}

impl NodeHome {
    /// Whose data is in the data directory. The stamp in the node's home says so, its copy in the
    /// data directory, and the engine's log. If these disagree, the answer is [`Disk::Stale`].
    /// Without a stamp it is [`Disk::Foreign`], and if something cannot be read, [`Disk::Unknown`].
    /// None of these counts as empty.
    ///
    /// If there is a stamp, a data directory without a log counts as empty, even if a failed start
    /// has left other files in it, because no engine has voted or acknowledged anything there.
    pub fn disk(&self) -> Disk {
        let delegated = delegate(self, &ReadTask::Disk, None);
        let found = delegated.unwrap_or_else(|| owner::read_disk(self));

        found.unwrap_or_else(|error| Disk::Unknown(with_causes(&error)))
    }

    /// [`data::read_ids`] of the node's data.
    ///
    /// # Errors
    ///
    /// The log is damaged or cannot be read.
    pub fn log_ids(&self) -> Result<Option<DataIds>, HomeError> {
        if let Some(result) = delegate(self, &ReadTask::LogIds, None) {
            return result;
        }
        data::read_ids(&self.data_dir()).map_err(|error| HomeError::described(&error))
    }

    /// [`data::check_log`] of the node's data. The node may be running.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn check_log(&self) -> Result<Option<WalReport>, HomeError> {
        if let Some(result) = delegate(self, &ReadTask::CheckLog, None) {
            return result;
        }

        let check = || data::check_log(&self.data_dir());
        let mut checked = check();
        if data::growing_log::is_doubtful(&checked) && self.is_locked()? {
            checked = data::growing_log::confirm(checked, check);
        }
        checked.map_err(|error| HomeError::described(&error))
    }

    /// [`data::find_etcd_damage`] of the node's data; `None` while an etcd runs on it.
    ///
    /// # Errors
    ///
    /// The member's user cannot be made to read it.
    pub fn find_etcd_damage(&self) -> Result<Option<DataDamage>, HomeError> {
        if self.etcd_using_data().is_some() {
            return Ok(None);
        }
        let delegated = delegate(self, &ReadTask::FindEtcdDamage, None);
        delegated.unwrap_or_else(|| Ok(data::find_etcd_damage(&self.data_dir())))
    }

    /// [`wal::summarize`] of an upstream etcd's data.
    ///
    /// # Errors
    ///
    /// The log is damaged or cannot be read.
    pub fn summarize_log(&self) -> Result<Option<LogSummary>, HomeError> {
        if let Some(result) = delegate(self, &ReadTask::SummarizeLog, None) {
            return result;
        }
        wal::summarize(&self.data_dir()).map_err(|error| HomeError::described(&error))
    }

    /// The version of the cluster in an upstream etcd's database.
    ///
    /// # Errors
    ///
    /// The database is missing, damaged or cannot be read.
    pub fn stored_cluster_version(&self) -> Result<Option<String>, HomeError> {
        if let Some(result) = delegate(self, &ReadTask::StoredClusterVersion, None) {
            return result;
        }

        let path = self.data_dir().join(ETCD_DATABASE);
        let database = File::open(&path).map_err(io_error("open", &path))?;
        let bookkeeping =
            read_bookkeeping(database).map_err(|error| HomeError::described(&error))?;
        Ok(bookkeeping.cluster_version)
    }

    /// Reads the whole log on another thread. The engine may run meanwhile.
    pub async fn read_log(&self) -> NodeLog {
        let home = self.clone();
        let reading = READING.lock().await;

        let read = tokio::task::spawn_blocking(move || {
            let _reading = reading;
            read_log_blocking(&home)
        });
        read.await.unwrap_or_else(|error| NodeLog::Unknown(error.to_string()))
    }
}

fn read_log_blocking(home: &NodeHome) -> NodeLog {
    if let Disk::Unknown(why) = home.disk() {
        return NodeLog::Unknown(why);
    }

    let report = match home.check_log() {
        Err(error) => return NodeLog::Unknown(error.to_string()),
        Ok(None) => return NodeLog::Missing,
        Ok(Some(report)) => report,
    };
    match report.ids {
        Some(ids) if report.damage.is_none() => {
            NodeLog::Intact { cluster: ids.cluster, end: report.end }
        }
        _ => NodeLog::Damaged(report.end),
    }
}
