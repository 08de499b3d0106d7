//! Reads where the logs of a host's nodes end. That takes reading each log as a whole, so it is not
//! on the agent's page, but served under a path of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::{NodeLog, NodeName};
use quorate_home::NodeHome;

use crate::machine::hosts::pages::agent_client::AgentClient;

/// The HTTP path under which an agent serves its [`NodeLogs`].
pub(in crate::machine::hosts) const LOGS_PATH: &str = "/logs";
const READ_TIMEOUT: Duration = Duration::from_secs(35);

pub(super) type NodeLogs = BTreeMap<NodeName, NodeLog>;

/// Reads the logs of these nodes of this host.
pub(in crate::machine::hosts) async fn read_own_logs(homes: Vec<(NodeName, NodeHome)>) -> NodeLogs {
    let mut logs = NodeLogs::new();
    for (name, home) in homes {
        logs.insert(name, home.read_log().await);
    }
    logs
}

/// Asks the agent at this address for the log of one of its nodes.
pub(super) async fn request_log(agents: &AgentClient, address: &str, node: &NodeName) -> NodeLog {
    let answer = agents.get(address, LOGS_PATH, READ_TIMEOUT.into()).await.ok();
    let logs = answer.and_then(|answer| serde_json::from_slice::<NodeLogs>(&answer.body).ok());
    let log = logs.and_then(|mut logs| logs.remove(node));
    log.unwrap_or_else(|| NodeLog::Unknown("its agent has not said where it ends".to_owned()))
}
