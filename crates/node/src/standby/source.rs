//! The members of the source, and which of them can be used.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_client::{Client, ClientError, Status};
use quorate_cluster::{ClusterId, Fault};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;

use super::options::CredentialFiles;
use super::protection::Protection;
use super::{Failure, Result, StandbyOptions, TICK, fail};
use crate::listen_urls::is_https;

/// A member reads all its data before it returns the first piece of a snapshot.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// The cluster that a standby follows.
pub(super) struct SourceCluster {
    pub(super) options: StandbyOptions,
    client: Mutex<Option<(CredentialFiles, Client)>>,
    /// What each endpoint has last answered.
    answers: Mutex<BTreeMap<String, Answer>>,
    relayed_count: AtomicUsize,
    /// `None` until this process has examined the source.
    pub(super) protection: Mutex<Option<Protection>>,
    /// Set if the last comparison has found no name that relayed clients could dial.
    pub(super) name_fault: Mutex<Option<Fault>>,
    /// Whether the source is called with a certificate, and so probably requires one.
    pub(super) presumes_certificates: bool,
}

#[derive(Clone)]
pub(super) enum Answer {
    Serves(Box<SourceMember>),
    Fails(Failure),
    Unreachable(Failure),
    OtherCluster(Failure),
}

/// A member of the source that had a quorum.
#[derive(Clone)]
pub(super) struct SourceMember {
    pub(super) client: Client,
    pub(super) url: String,
    pub(super) status: Status,
}

impl SourceMember {
    /// A status that includes every write that was acknowledged before this call.
    pub(super) async fn current_status(&self) -> Result<Status> {
        let status = current_status(&self.client, &self.url).await?;
        if (status.cluster, status.member) != (self.status.cluster, self.status.member) {
            return fail(format!(
                "{} leads to another member now; give spec.standby.endpoints one URL for each member",
                self.url
            ));
        }
        Ok(status)
    }

    /// A client with a connection of its own, so that a snapshot does not delay the watch.
    pub(super) fn scan_client(&self) -> Client {
        self.client.with_timeout(SCAN_TIMEOUT)
    }

    /// Whether authentication is enabled, and the revision of the users and roles.
    pub(super) async fn auth_version(&self) -> Result<(bool, u64)> {
        let (is_enabled, revision) = self.client.auth_state(&self.url).await?;
        let unknown = || {
            Failure(format!(
                "{} does not tell when its users change; name a URL that serves /metrics, on etcd 3.4.23 or later",
                self.url
            ))
        };
        Ok((is_enabled, revision.ok_or_else(unknown)?))
    }
}

async fn current_status(client: &Client, url: &str) -> Result<Status, ClientError> {
    client.get(url, &[0], false).await?;
    client.status(url).await
}

impl Answer {
    pub(super) fn member(self) -> Result<SourceMember> {
        match self {
            Answer::Serves(member) => Ok(*member),
            Answer::Fails(why) | Answer::Unreachable(why) | Answer::OtherCluster(why) => Err(why),
        }
    }
}

impl SourceCluster {
    pub(super) fn new(options: StandbyOptions) -> SourceCluster {
        SourceCluster {
            presumes_certificates: options.has_certificate()
                && options.endpoints.iter().any(|it| is_https(it)),
            protection: Mutex::default(),
            name_fault: Mutex::default(),
            options,
            client: Mutex::default(),
            answers: Mutex::default(),
            relayed_count: AtomicUsize::new(0),
        }
    }

    /// The credentials are read each time, so that they can be replaced without a restart.
    fn client(&self) -> Result<Client> {
        let (files, mut known) = (self.options.read_credentials()?, self.client.lock());
        let unchanged = known.take().filter(|it| it.0 == files);
        let client = unchanged.map_or_else(|| self.options.new_client(&files), |it| Ok(it.1))?;
        Ok(known.insert((files, client)).1.clone())
    }

    /// Asks all endpoints, and returns their answers in a fixed order.
    pub(super) async fn survey(&self, node: &RaftNode) -> Vec<Answer> {
        let client = match self.client() {
            Ok(client) => client,
            Err(why) => {
                self.answers.lock().clear();
                return vec![Answer::Fails(why)];
            }
        };
        // A fenced cluster may get its successor as a new source.
        let expected =
            node.read(|it| if it.fences().is_empty() { it.moves().pairing.source } else { 0 });
        let mut asked: FuturesUnordered<_> = self
            .options
            .endpoints
            .iter()
            .map(|url| ask(&client, url, expected, node.cluster_id()))
            .collect();
        while let Some((url, answer)) = asked.next().await {
            self.answers.lock().insert(url, answer);
        }
        self.answers.lock().values().cloned().collect()
    }

    /// The members that served when they were last asked, each once. The leader is the last, to spare it.
    pub(super) fn serving_members(&self) -> Vec<SourceMember> {
        let mut members: Vec<_> =
            self.answers.lock().values().filter_map(|it| it.clone().member().ok()).collect();
        members.sort_by_key(|it| (it.status.leader == Some(it.status.member), it.status.member));
        members.dedup_by_key(|it| (it.status.cluster, it.status.member));
        members
    }

    /// Whether no endpoint accepted a connection when it was last asked.
    pub(super) fn is_unreachable(&self) -> bool {
        let answers = self.answers.lock();
        answers.len() == self.options.endpoints.len()
            && answers.values().all(|it| matches!(it, Answer::Unreachable(_)))
    }

    pub(super) fn best_member(&self) -> Option<SourceMember> {
        self.serving_members().into_iter().next()
    }

    /// The endpoints to try for a relayed connection. Those that fail come last, but are not left out: clients
    /// must not depend on the standby's credentials.
    pub(super) fn relay_targets(&self) -> Vec<String> {
        let (mut urls, answers) = (self.options.endpoints.clone(), self.answers.lock());
        urls.rotate_left(
            self.relayed_count.fetch_add(1, Ordering::Relaxed) % self.options.endpoints.len(),
        );
        urls.retain(|it| !matches!(answers.get(it), Some(Answer::OtherCluster(_))));
        urls.sort_by_key(|it| !matches!(answers.get(it), Some(Answer::Serves(_))));
        urls
    }
}

async fn ask(client: &Client, url: &str, expected: u64, own: ClusterId) -> (String, Answer) {
    let other = |what: String| {
        Answer::OtherCluster(Failure(format!("{url} is {what}; correct spec.standby.endpoints")))
    };
    let advise = |error, fix| Failure(format!("{}; check the {fix}", Failure::from(error).0));
    let answer = match current_status(client, url).await {
        Ok(it) if it.cluster == own => other("of this cluster itself".to_owned()),
        Ok(it) if expected != 0 && it.cluster.0 != expected => {
            other(format!("of cluster {}, and the source is {}", it.cluster, ClusterId(expected)))
        }
        Ok(status) => Answer::Serves(Box::new(SourceMember {
            client: client.clone(),
            url: url.to_owned(),
            status,
        })),
        Err(error) if error.is_unauthorized() => {
            // Each wrong password costs the source a bcrypt hash and a line in its log.
            tokio::time::sleep(3 * TICK).await;
            Answer::Fails(advise(error, "credentials of spec.standby, which need the role root"))
        }
        // A failed handshake does not show that the member has stopped.
        Err(error) if super::relay::connect(url).await.is_some() => Answer::Fails(advise(
            error,
            "source, the scheme in spec.standby, and its ca.crt, tls.crt and tls.key",
        )),
        Err(error) => Answer::Unreachable(advise(error, "source and spec.standby.endpoints")),
    };
    (url.to_owned(), answer)
}
