//! The cluster that is backed up, and the choice among its members.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::{BackupError, Result, block_on};
use crate::client::{Client, ClientError, Refusal, Status};

/// Short enough to change to another member before the changes are overdue.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A member reads all its data before it returns a hash, or the first piece of a snapshot.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(600);
/// For the second attempt to log in. A password with a high bcrypt cost takes seconds to check.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the other members may take once one has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

/// A running cluster.
#[derive(Clone, Debug)]
pub struct Source {
    endpoints: Vec<String>,
    pub(super) client: Client,
    /// For snapshots and hashes. It has its own connections, so they do not delay the watch.
    pub(super) scan_client: Client,
}

impl Source {
    /// `new_client` makes a client with the given timeout. The clients have to share their login.
    pub fn new(endpoints: Vec<String>, new_client: impl Fn(Duration) -> Client) -> Source {
        Source {
            endpoints,
            client: new_client(CALL_TIMEOUT),
            scan_client: new_client(SCAN_TIMEOUT),
        }
    }

    /// The client for short calls.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The endpoint and status of the follower that lags least, or else of the leader.
    ///
    /// # Errors
    ///
    /// If no member has a quorum, or the endpoints are of different clusters.
    pub fn best_member(&self) -> Result<(&str, Status)> {
        Ok(self.healthy_members()?.swap_remove(0))
    }

    /// The members that have a quorum, the best one first. There is at least one.
    pub(super) fn healthy_members(&self) -> Result<Vec<(&str, Status)>> {
        let ask = |it| async move { self.current_status(it).await.map(|status| (it, status)) };
        let mut answers: FuturesUnordered<_> =
            self.endpoints.iter().map(String::as_str).map(ask).collect();
        let (mut members, mut failures, mut limit) = (Vec::new(), Vec::new(), SCAN_TIMEOUT);
        while let Ok(Some(answer)) = block_on(tokio::time::timeout(limit, answers.next())) {
            match answer {
                Ok(member) => {
                    members.push(member);
                    limit = STRAGGLER_TIMEOUT;
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        let Some((first, status)) = members.first() else {
            let failures = failures.join("; ");
            return Err(BackupError::Cluster(format!(
                "no member at --endpoints serves: {failures}"
            )));
        };
        if let Some((other, _)) = members.iter().find(|(_, it)| it.cluster != status.cluster) {
            return Err(BackupError::Invalid(format!(
                "--endpoints: {first} and {other} are of different clusters; name only one"
            )));
        }
        members.sort_by_key(|(_, it)| (it.leader == Some(it.member), Reverse(it.applied_index)));
        Ok(members)
    }

    /// A status that includes every write that was acknowledged before this call.
    pub(super) async fn current_status(&self, endpoint: &str) -> Result<Status> {
        let mut read = self.client.get(endpoint, &[0], false).await;
        if matches!(read, Err(ClientError::Timeout { call: "login", .. }))
            && let Ok(login) =
                tokio::time::timeout(LOGIN_TIMEOUT, self.scan_client.log_in(endpoint)).await
        {
            login?;
            read = self.client.get(endpoint, &[0], false).await;
        }
        read.map_err(|error| match error.refusal() {
            Some(Refusal::AuthRequired | Refusal::PermissionDenied) => {
                BackupError::Cluster(format!("{error}; name a --user with the role root"))
            }
            _ => error.into(),
        })?;
        Ok(self.client.status(endpoint).await?)
    }
}
