//! Finds the members of a cluster, keeps track of which ones answer, and chooses the one to read.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, ClientError, Status};
use quorate_cluster::{ClusterId, MemberList, Role, with_root_cause};
use quorate_io::clock::{Clock, Moment};

use super::error::TopError;
use crate::access::{self, Endpoint};
use crate::visible_text::escape;

/// A follower that is further behind has outdated keys, so the leader is the better choice.
const MAX_LAG_ENTRIES: u64 = 1000;

pub(super) struct Member {
    pub(super) name: String,
    /// `None` if it cannot be called at all.
    pub(super) url: Option<String>,
    /// Its last status, or why it has given none.
    pub(super) status: Result<Status, String>,
}

/// The members of one cluster. Each keeps its position.
pub(super) struct Members {
    pub(super) client: Client,
    pub(super) all: Vec<Member>,
    cluster: ClusterId,
}

/// A member's revision at one moment, after which writes are counted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub(super) revision: i64,
    pub(super) at: Moment,
}

impl Mark {
    pub(super) fn of(status: &Status) -> Mark {
        Mark { revision: status.revision, at: Clock.monotonic() }
    }
}

impl Members {
    /// Fails unless at least one member answers.
    pub(super) async fn find(access: &access::Members) -> Result<Members, TopError> {
        let (client, endpoints) = (access.client.clone(), access.endpoints.clone());
        let (mut all, mut refusal) = (Vec::<Member>::new(), None);
        for (member, error) in join_all(endpoints.into_iter().map(|it| greet(&client, it))).await {
            refusal = refusal.or(error.filter(ClientError::is_unauthorized));
            // Two endpoints may lead to one member, whose clients must be counted only once.
            let id = |it: &Member| it.status.as_ref().ok().map(|it| (it.cluster, it.member));
            if id(&member).is_none() || all.iter().all(|it| id(it) != id(&member)) {
                all.push(member);
            }
        }
        let mut clusters = all.iter().filter_map(|it| Some((it, it.status.as_ref().ok()?.cluster)));
        let Some((first, cluster)) = clusters.next() else {
            let reasons = all.into_iter().filter_map(|it| it.status.err()).collect();
            return Err(refusal.map_or(TopError::NoMember(reasons), TopError::Unauthorized));
        };
        if let Some((other, _)) = clusters.find(|it| it.1 != cluster) {
            return Err(TopError::DifferentClusters(first.name.clone(), other.name.clone()));
        }
        let mut members = Members { client, all, cluster };
        if access.is_direct
            && let Some(url) = members.by_preference().first().map(|it| it.1.clone())
        {
            // Without the list, the given endpoints are all that is known.
            if let Ok(list) = members.client.local_members(&url).await {
                members.follow_list(&list, url.starts_with("https://")).await;
            }
        }
        Ok(members)
    }

    /// Replaces the given endpoints with the members of the list.
    async fn follow_list(&mut self, list: &MemberList, needs_tls: bool) {
        let (mut given, mut others) = (std::mem::take(&mut self.all), Vec::new());
        for listed in list.members.iter().filter(|it| !it.client_urls.is_empty()) {
            let name = escape(listed.name.as_bytes());
            let answered = given
                .iter()
                .position(|it| it.status.as_ref().is_ok_and(|it| it.member == listed.id));
            let is_silent_there = |it: &Member| {
                it.status.is_err() && it.url.iter().any(|it| listed.client_urls.contains(it))
            };
            if let Some(position) = answered.or_else(|| given.iter().position(is_silent_there)) {
                self.all.push(Member { name, ..given.swap_remove(position) });
                continue;
            }
            // A password that was sent over TLS is never sent without it.
            let mut urls = listed.client_urls.iter();
            let url =
                urls.find(|it| it.starts_with(if needs_tls { "https://" } else { "http://" }));
            let url = url.cloned().ok_or_else(|| "add its URL to --endpoints".to_owned());
            others.push(Endpoint { name, url });
        }
        // A member that has just joined or left answers, but has no URLs in the list.
        self.all.extend(given.into_iter().filter(|it| it.status.is_ok()));
        for (member, _) in join_all(others.into_iter().map(|it| greet(&self.client, it))).await {
            let status = member.status.and_then(|it| self.check_identity(self.all.len(), it));
            let url = member.url;
            self.all.push(Member { name: member.name, url, status });
        }
    }

    /// Refuses the status for this position if it comes from another cluster or another position's member.
    fn check_identity(&self, position: usize, status: Status) -> Result<Status, String> {
        let is_twin = |(other, it): (usize, &Member)| {
            other != position && it.status.as_ref().is_ok_and(|it| it.member == status.member)
        };
        if status.cluster != self.cluster || self.all.iter().enumerate().any(is_twin) {
            return Err("another member answers at its URL; correct --endpoints".to_owned());
        }
        Ok(status)
    }

    /// Takes note of a member's answer to a call of `Status`.
    pub(super) fn record(&mut self, position: usize, answer: Result<Status, &ClientError>) {
        let status = answer
            .map_err(with_root_cause)
            .and_then(|response| self.check_identity(position, response));
        self.all[position].status = status;
    }

    /// Asks the silent members whether they are back. One that takes longer than `limit` stays silent.
    pub(super) async fn retry_silent(&mut self, limit: Duration) {
        let silent = self.all.iter().enumerate().filter(|(_, it)| it.status.is_err());
        let calls = silent.filter_map(|(position, it)| {
            let call = tokio::time::timeout(limit, self.client.status(it.url.as_ref()?));
            Some(async move { (position, call.await) })
        });
        for (position, answer) in join_all(calls).await {
            if let Ok(Ok(status)) = answer {
                self.record(position, Ok(status));
            }
        }
    }

    /// The positions and URLs of the members that answer, with the best one to read first. That is a
    /// follower that is up to date, because more load on the leader would delay every write.
    pub(super) fn by_preference(&self) -> Vec<(usize, String)> {
        let answering = self.all.iter().enumerate();
        let mut answering: Vec<_> = answering
            .filter_map(|(position, it)| {
                Some((position, it.url.clone()?, it.status.as_ref().ok()?))
            })
            .collect();
        let newest = answering.iter().map(|it| it.2.applied_index).max().unwrap_or_default();
        answering.sort_by_key(|(.., it)| {
            let is_behind = newest - it.applied_index > MAX_LAG_ENTRIES;
            let is_leader = it.leader == Some(it.member);
            let is_learner = it.role == Role::Learner;
            (is_behind, it.leader.is_none(), is_learner, is_leader, Reverse(it.applied_index))
        });
        answering.into_iter().map(|(position, url, _)| (position, url)).collect()
    }

    /// The error for the case that no member is left to ask.
    pub(super) fn silence(&self) -> TopError {
        TopError::NoMember(self.all.iter().filter_map(|it| it.status.clone().err()).collect())
    }
}

/// Asks an endpoint for its first status. Also returns the error of that call.
async fn greet(client: &Client, endpoint: Endpoint) -> (Member, Option<ClientError>) {
    let Endpoint { name, url } = endpoint;
    let (status, error) = match &url {
        Err(why) => (Err(why.clone()), None),
        Ok(url) => match client.status(url).await {
            Ok(status) => (Ok(status), None),
            Err(error) => (Err(with_root_cause(&error)), Some(error)),
        },
    };
    (Member { name, url: url.ok(), status }, error)
}
