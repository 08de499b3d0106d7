//! Finds the leader of a cluster, and sends it the request of a move.

use futures_util::future::join_all;
use quorate_client::{Client, Status};
use quorate_cluster::moves::{MoveAnswer, MoveRequest};
use quorate_io::StopSignals;

use crate::access::Members;
use crate::cli::prelude::*;
use crate::cli::terminal::progress::spinner;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The checks before a promotion read all data of both clusters.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_mins(30);

/// The leader of a cluster.
pub(super) struct Target {
    /// The cluster's name, or else its ID.
    pub(super) name: String,
    pub(super) whereabouts: String,
    pub(super) client: Client,
    pub(super) url: String,
    pub(super) status: Status,
    /// Keeps the tunnel to the leader open.
    _members: Members,
}

impl Target {
    pub(super) async fn find(cluster: &Cluster) -> Result<Target> {
        let members = cluster.members(CALL_TIMEOUT).await?;
        let urls = members.endpoints.iter().map(|it| it.url.clone());
        let urls: Vec<_> =
            urls.flat_map(|it| it.inspect_err(|it| eprintln!("warning: {it}"))).collect();
        let client = members.client.clone();
        let answers = join_all(urls.iter().map(|it| client.status(it))).await;
        let statuses = urls.into_iter().zip(&answers);
        let statuses: Vec<_> =
            statuses.filter_map(|it| Some((it.0, it.1.as_ref().ok()?.clone()))).collect();
        if statuses.iter().any(|it| it.1.cluster != statuses[0].1.cluster) {
            refuse!("the endpoints are of different clusters; name only one");
        }
        let leaders = statuses.into_iter().filter(|(_, it)| it.leader == Some(it.member));
        let Some((url, status)) = leaders.max_by_key(|it| it.1.raft_term) else {
            let what = "no member that answers is the leader; check the cluster's status";
            answers.into_iter().try_for_each(|it| it.map(drop)).context(what)?;
            bail!(what);
        };
        Ok(Target {
            name: cluster.name().map_or_else(|| status.cluster.to_string(), str::to_owned),
            whereabouts: cluster.whereabouts(),
            client,
            url,
            status,
            _members: members,
        })
    }

    /// Sends a request, and shows `activity` until it is answered.
    pub(super) async fn request(
        &self,
        request: MoveRequest,
        activity: &'static str,
    ) -> Result<MoveAnswer> {
        const UNKNOWN: &str =
            "the cluster's status shows whether it was done, and the command can be repeated";
        let _spinner = spinner(activity);
        let (client, mut signals) = (self.client.with_timeout(SCAN_TIMEOUT), StopSignals::new()?);
        let answer = until_signal(&mut signals, client.request_move(&self.url, request)).await;
        match answer.map_err(|it| anyhow!("{it}; {UNKNOWN}"))? {
            Err(error) if error.refusal() == Some(quorate_client::Refusal::Unsupported) => {
                refuse!(
                    "{} runs an upstream etcd; use `quorate snapshot save`. An etcd on hosts is given back with `quorate release`",
                    self.name
                )
            }
            answer => answer.map_err(|it| anyhow!("{it}; {UNKNOWN}")),
        }
    }
}
