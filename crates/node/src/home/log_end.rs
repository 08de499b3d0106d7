//! Reads the log of a node and etcd's database, as the member's user if there is one.

use std::fs::File;

use quorate_cluster::{Disk, NodeLog};
use quorate_engine::snapshot_file::read_bookkeeping;
use tokio::sync::Mutex;

use super::{ETCD_DATABASE, HomeError, NodeHome, Task, io_error};
use crate::data::{self, DataIds};
use crate::wal::{self, LogSummary, WalReport};

/// Held while a log is read, so that many requests at once do not take the disk from the engine.
static READING: Mutex<()> = Mutex::const_new(());

impl NodeHome {
    /// [`data::read_ids`] of the node's data.
    ///
    /// # Errors
    ///
    /// The log is damaged or cannot be read.
    pub fn log_ids(&self) -> Result<Option<DataIds>, HomeError> {
        let own = || data::read_ids(&self.data).map_err(|it| HomeError::described(&it));
        self.delegate(|| Task::LogIds, None).unwrap_or_else(own)
    }

    /// [`data::check_log`] of the node's data.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn check_log(&self) -> Result<Option<WalReport>, HomeError> {
        let own = || data::check_log(&self.data).map_err(|it| HomeError::described(&it));
        self.delegate(|| Task::CheckLog, None).unwrap_or_else(own)
    }

    /// [`wal::summarize`] of an upstream etcd's data.
    pub(crate) fn summarize_log(&self) -> Result<Option<LogSummary>, HomeError> {
        let own = || wal::summarize(&self.data).map_err(|it| HomeError::described(&it));
        self.delegate(|| Task::SummarizeLog, None).unwrap_or_else(own)
    }

    /// The version of the cluster in an upstream etcd's database.
    pub(crate) fn stored_cluster_version(&self) -> Result<Option<String>, HomeError> {
        self.delegate(|| Task::StoredClusterVersion, None).unwrap_or_else(|| {
            let path = self.data.join(ETCD_DATABASE);
            let read = read_bookkeeping(File::open(&path).map_err(io_error("open", &path))?);
            Ok(read.map_err(|it| HomeError::described(&it))?.cluster_version)
        })
    }

    /// Reads the whole log on another thread. The engine may run meanwhile.
    pub async fn read_log(&self) -> NodeLog {
        let (home, reading) = (self.clone(), READING.lock().await);
        let read = tokio::task::spawn_blocking(move || {
            let _reading = reading;
            home.read_log_blocking()
        });
        read.await.unwrap_or_else(|it| NodeLog::Unknown(it.to_string()))
    }

    fn read_log_blocking(&self) -> NodeLog {
        if let Disk::Unknown(why) = self.disk() {
            return NodeLog::Unknown(why);
        }
        match self.check_log() {
            Err(error) => NodeLog::Unknown(error.to_string()),
            Ok(None) => NodeLog::Missing,
            Ok(Some(report)) => match report.ids.filter(|_| report.damage.is_none()) {
                Some(ids) => NodeLog::Intact { cluster: ids.cluster, end: report.end },
                None => NodeLog::Damaged(report.end),
            },
        }
    }
}
