//! Reads where the logs of a host's nodes end. That takes reading each log as a whole, so it is not
//! on the agent's page, but served under a path of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::client::peer;
use crate::cluster::{ClusterId, Disk, NodeName};
use crate::execute::hosts::AGENT_PORT;
use crate::node::data::{LogEnd, check_log};
use crate::node::home::NodeHome;

/// The HTTP path under which an agent serves its [`NodeLogs`].
pub(in crate::execute::hosts) const LOGS_PATH: &str = "/logs";
const READ_TIMEOUT: Duration = Duration::from_secs(35);

/// Held while logs are read, so that many requests at once do not take the disk from the engine.
static READING: Mutex<()> = Mutex::const_new(());

pub(super) type NodeLogs = BTreeMap<NodeName, NodeLog>;

/// The log in the data directory of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::execute::hosts) enum NodeLog {
    Missing,
    /// It cannot be read, for this reason.
    Unknown(String),
    /// It can be read only up to this entry.
    Damaged(LogEnd),
    Intact {
        cluster: ClusterId,
        end: LogEnd,
    },
}

/// Reads the logs of these nodes of this host.
pub(in crate::execute::hosts) async fn read_own_logs(homes: Vec<(NodeName, NodeHome)>) -> NodeLogs {
    let mut logs = NodeLogs::new();
    for (name, home) in homes {
        let reading = READING.lock().await;
        let read = tokio::task::spawn_blocking(move || {
            let _reading = reading;
            read_log(&home)
        });
        logs.insert(name, read.await.unwrap_or_else(|it| NodeLog::Unknown(it.to_string())));
    }
    logs
}

fn read_log(home: &NodeHome) -> NodeLog {
    if let Disk::Unknown(why) = home.disk() {
        return NodeLog::Unknown(why);
    }
    match check_log(&home.data_dir()) {
        Err(error) => NodeLog::Unknown(error.to_string()),
        Ok(None) => NodeLog::Missing,
        Ok(Some(report)) => match report.ids.filter(|_| report.damage.is_none()) {
            Some(ids) => NodeLog::Intact { cluster: ids.cluster, end: report.end },
            None => NodeLog::Damaged(report.end),
        },
    }
}

/// Asks the agent at this address for the log of one of its nodes.
pub(super) async fn request_log(address: &str, node: &NodeName) -> NodeLog {
    let url = format!("http://{address}:{AGENT_PORT}{LOGS_PATH}");
    let answer = peer::http_get(&url, READ_TIMEOUT);
    let logs = answer.await.ok().and_then(|it| serde_json::from_slice::<NodeLogs>(&it.body).ok());
    let log = logs.and_then(|mut it| it.remove(node));
    log.unwrap_or_else(|| NodeLog::Unknown("its agent has not said where it ends".to_owned()))
}
