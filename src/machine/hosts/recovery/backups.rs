//! Asks the store how far the backups reach, before a recovery on several hosts.
//!
//! The job that wrote them may have run on a lost host, so no agent that is left knows.

use std::process::Stdio;
use std::time::Duration;

use quorate_agent::home::ClusterHome;
use quorate_agent::own_program::own_command;
use quorate_backup::{RestorableRange, Timeline, format_time};
use quorate_cluster::render::caller::{Caller, Naming};
use quorate_cluster::{ClusterId, LogEnd};
use quorate_plan::recovery::NewerBackups;
use quorate_reconcile::backup::error_in_output;
use serde::{Deserialize, Serialize};

/// The store may be out of reach for the same reason as the lost hosts.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How far the backups of a cluster reach.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupReach {
    /// The index of the raft log up to which they have all writes; `None` if that is unknown.
    log_index: Option<u64>,
    /// `None` if nothing can be restored.
    restorable_until: Option<String>,
    /// Why the store could not be read.
    problem: Option<String>,
    /// The last timeline from which anything can be restored.
    #[serde(skip)]
    pub(crate) timeline: Option<u32>,
}

/// A timeline in the output of `quorate backup list`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    #[serde(flatten)]
    timeline: Timeline,
    restorable: Vec<RestorableRange>,
    log_index: Option<u64>,
}

impl BackupReach {
    /// Lists the store of `spec.backup`.
    pub(crate) async fn read(home: &ClusterHome, cluster: ClusterId) -> BackupReach {
        match list(home, cluster).await {
            Ok(None) => BackupReach::default(),
            Ok(Some(Listing { timeline, restorable, log_index })) => {
                let restorable_until = restorable.last().map(|range| format_time(range.until));
                let timeline = Some(timeline.number);
                BackupReach { log_index, restorable_until, problem: None, timeline }
            }
            Err(problem) => BackupReach { problem: Some(problem), ..BackupReach::default() },
        }
    }

    /// The time until which the backups have all writes, or why nothing can be restored.
    pub(crate) fn restorable_until(&self) -> Result<&str, String> {
        self.restorable_until.as_deref().ok_or_else(|| match &self.problem {
            Some(problem) => format!("the backups cannot be read ({problem}); repair that"),
            None => "the store, as this host sees it, has no complete backup of this cluster; \
                     look for one with `quorate backup list` on each host"
                .to_owned(),
        })
    }

    /// Why a recovery from the log with this end may lose writes that the backups have, and how to
    /// keep them; `None` if it does not.
    pub(crate) fn find_objection(&self, end: LogEnd) -> Option<String> {
        if let Some(problem) = &self.problem {
            return Some(format!(
                "the backups may be newer, and cannot be read ({problem}); repair that"
            ));
        }

        let until = self.restorable_until.as_deref()?;
        let what = match NewerBackups::find(true, self.log_index, Some(end))? {
            NewerBackups::Reach(index) => {
                format!("are newer: they reach index {index}, at {until}")
            }
            NewerBackups::Unknown => {
                format!("may be newer: they reach {until}, at an unknown index")
            }
        };
        Some(format!(
            "the backups {what}, and the log ends at {}; recover --from-backup",
            end.index
        ))
    }
}

/// The timeline of the cluster that a recovery would use; `None` if the store has none.
async fn list(home: &ClusterHome, cluster: ClusterId) -> Result<Option<Listing>, String> {
    let mut command = own_command().map_err(|error| error.to_string())?;
    command.args(["backup", "list", "--output=json", &format!("--cluster-id={cluster}")]);
    command.arg("--home").arg(home.dir());
    command.envs([Caller::new("list", Naming::Hosts).to_variable()]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);

    let output = tokio::time::timeout(TIMEOUT, command.output()).await;
    let output = output.map_err(|_| format!("the store has not answered in {TIMEOUT:?}"))?;
    let output = output.map_err(|error| error.to_string())?;

    let listings: Vec<Listing> = serde_json::from_slice(&output.stdout).map_err(|_| {
        let error = error_in_output(&String::from_utf8_lossy(&output.stderr));
        error.unwrap_or_else(|| format!("`quorate backup list` has ended ({})", output.status))
    })?;
    Ok(last_restorable(listings))
}

/// A new timeline has nothing to restore until its first full is stored.
fn last_restorable(listings: Vec<Listing>) -> Option<Listing> {
    listings.into_iter().rfind(|listing| !listing.restorable.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_cluster::Timestamp;

    use super::*;

    #[test]
    fn a_timeline_without_a_full_does_not_hide_the_one_before() {
        let from = Timestamp(1);
        let until = Timestamp(2);
        let range = RestorableRange { first_revision: 1, last_revision: 9, from, until };
        let listings = [(1, vec![range]), (2, vec![range]), (3, Vec::new())];
        let listings = listings.map(|(number, restorable)| {
            let timeline = Timeline { cluster: ClusterId(7), number };
            Listing { timeline, restorable, log_index: None }
        });

        assert_eq!(last_restorable(listings.into()).unwrap().timeline.number, 2);
    }

    #[test]
    fn backups_that_are_newer_or_unknown_are_an_objection() {
        let end = LogEnd { term: 2, index: 90 };
        let objection = |log_index, problem: Option<&str>| {
            let problem = problem.map(str::to_owned);
            let restorable_until = Some("2026-03-01T14:30:00Z".to_owned());
            BackupReach { log_index, restorable_until, problem, timeline: None }.find_objection(end)
        };

        assert_eq!(BackupReach::default().find_objection(end), None, "there are no backups");
        assert_eq!(objection(Some(90), None), None);
        assert!(objection(None, None).unwrap().starts_with("the backups may be newer"));
        assert!(objection(Some(91), None).unwrap().starts_with("the backups are newer"));
        assert!(objection(None, Some("refused")).unwrap().contains("cannot be read (refused)"));
    }
}
