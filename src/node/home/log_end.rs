//! Reads where the log of a node ends, for the choice of the data to recover from.

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::NodeHome;
use crate::cluster::{ClusterId, Disk};
use crate::node::data::{LogEnd, check_log};

/// Held while a log is read, so that many requests at once do not take the disk from the engine.
static READING: Mutex<()> = Mutex::const_new(());

/// The log in the data directory of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeLog {
    /// There is none.
    Missing,
    /// It cannot be read, for this reason.
    Unknown(String),
    /// It can be read only up to this entry.
    Damaged(LogEnd),
    /// All of it can be read.
    Intact {
        /// The cluster that it belongs to.
        cluster: ClusterId,
        /// Its last entry.
        end: LogEnd,
    },
}

impl NodeLog {
    /// The log in words, and its end if the cluster `own` could be recovered from it.
    pub fn describe(&self, own: Option<ClusterId>) -> (String, Option<LogEnd>) {
        let text = match self {
            NodeLog::Intact { cluster, end } if Some(*cluster) == own => {
                return ("intact".to_owned(), Some(*end));
            }
            NodeLog::Intact { cluster, .. } => format!("of another cluster ({cluster})"),
            NodeLog::Damaged(end) => format!("damaged after {end}"),
            NodeLog::Missing => "none".to_owned(),
            NodeLog::Unknown(why) => format!("unknown: {why}"),
        };
        (text, None)
    }
}

impl NodeHome {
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
        match check_log(&self.data_dir()) {
            Err(error) => NodeLog::Unknown(error.to_string()),
            Ok(None) => NodeLog::Missing,
            Ok(Some(report)) => match report.ids.filter(|_| report.damage.is_none()) {
                Some(ids) => NodeLog::Intact { cluster: ids.cluster, end: report.end },
                None => NodeLog::Damaged(report.end),
            },
        }
    }
}
