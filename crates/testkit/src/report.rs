//! What `quorate status -o json` says.

use serde::Deserialize;

/// The whole report.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub cluster: String,
    pub verdict: String,
    pub sentence: String,
    pub problems: Vec<Problem>,
    #[serde(default)]
    pub endpoints: Vec<String>,
    pub cluster_id: Option<String>,
    pub voters: Option<u64>,
    pub healthy: Option<u64>,
    pub quorum: Option<u64>,
    pub tolerance: Option<u64>,
    pub up: Option<Holder>,
    pub members: Vec<Row>,
    pub step: Option<String>,
    pub operation: Option<String>,
    /// Why the file is not followed, if it is not.
    pub spec_problem: Option<String>,
}

/// Something that a person should know.
#[derive(Clone, Debug, Deserialize)]
pub struct Problem {
    pub reason: String,
    pub severity: String,
    pub cause: String,
    pub remedies: Vec<Remedy>,
    pub runbook: String,
}

/// What a person can do about a problem.
#[derive(Clone, Debug, Deserialize)]
pub struct Remedy {
    pub text: String,
    pub command: Option<String>,
}

/// Who holds the home.
#[derive(Clone, Debug, Deserialize)]
pub struct Holder {
    pub process: HolderProcess,
}

/// The process of an `up`.
#[derive(Clone, Debug, Deserialize)]
pub struct HolderProcess {
    pub pid: i32,
}

/// One member, or one node without a member.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub node: Option<String>,
    pub member: Option<String>,
    pub role: Option<String>,
    pub health: String,
    pub leader: bool,
    pub peer_url: Option<String>,
    pub client_urls: Vec<String>,
    pub revision: Option<i64>,
    pub bytes_in_use: Option<u64>,
    pub disk: Option<String>,
    pub exit: Option<End>,
}

/// How a node last ended.
#[derive(Clone, Debug, Deserialize)]
pub struct End {
    pub kind: String,
    pub detail: String,
}

impl Problem {
    /// The commands of its remedies.
    pub fn commands(&self) -> Vec<&str> {
        self.remedies.iter().filter_map(|it| it.command.as_deref()).collect()
    }
}

impl Report {
    /// The first problem with this reason.
    pub fn problem(&self, reason: &str) -> Option<&Problem> {
        self.problems.iter().find(|it| it.reason == reason)
    }

    /// The row of a node.
    #[track_caller]
    pub fn row(&self, node: &str) -> &Row {
        let found = self.members.iter().find(|row| row.node.as_deref() == Some(node));
        found.unwrap_or_else(|| panic!("status does not list {node}: {self:#?}"))
    }
}
