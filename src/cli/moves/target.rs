//! Finds the leader of a cluster, and sends it the request of a move.

use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressFinish};
use quorate_client::{Client, Status};
use quorate_cluster::moves::{MoveAnswer, MoveRequest};
use quorate_io::StopSignals;

use crate::access::{Cluster, Members, Selector};
use crate::cli::BadInput;
use crate::cli::cluster_args::{ClusterArg, select_endpoints};
use crate::cli::tls_args::TlsArgs;
use crate::cli::user_args::UserArgs;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The checks before a promotion read all data of both clusters.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Debug, clap::Args)]
pub(super) struct TargetArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    /// The client URLs of all members, if they run as `quorate node` without `quorate up`
    // etcdctl's variable is not read, because during a move it often names the other cluster.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', conflicts_with_all = ["home", "file"])]
    endpoints: Vec<String>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    user: UserArgs,
}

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

impl TargetArgs {
    pub(super) fn to_selector(&self) -> anyhow::Result<Selector> {
        if self.endpoints.is_empty() {
            return Ok(self.cluster.to_home().into());
        }
        select_endpoints(&self.endpoints, &self.tls, &self.user)
    }
}

impl Target {
    pub(super) async fn find(cluster: &Cluster) -> anyhow::Result<Target> {
        let members = cluster.members(CALL_TIMEOUT).await?;
        let urls = members.endpoints.iter().map(|it| it.url.clone());
        let urls: Vec<_> =
            urls.flat_map(|it| it.inspect_err(|it| eprintln!("warning: {it}"))).collect();
        let client = members.client.clone();
        let answers = join_all(urls.iter().map(|it| client.status(it))).await;
        let statuses: Vec<_> = urls
            .into_iter()
            .zip(&answers)
            .filter_map(|(url, it)| Some((url, it.as_ref().ok()?.clone())))
            .collect();
        if statuses.iter().any(|it| it.1.cluster != statuses[0].1.cluster) {
            bail!(BadInput("the endpoints are of different clusters; name only one".to_owned()));
        }
        let leader = statuses
            .into_iter()
            .filter(|(_, it)| it.leader == Some(it.member))
            .max_by_key(|it| it.1.raft_term);
        let Some((url, status)) = leader else {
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
    ) -> anyhow::Result<MoveAnswer> {
        const UNKNOWN: &str =
            "the cluster's status shows whether it was done, and the command can be repeated";
        let bar =
            ProgressBar::new_spinner().with_message(activity).with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(100));
        let (client, mut signals) = (self.client.with_timeout(SCAN_TIMEOUT), StopSignals::new()?);
        let answer = tokio::select! {
            answer = client.request_move(&self.url, request) => answer,
            () = signals.wait_for_signal() => bail!("interrupted; {UNKNOWN}"),
        };
        match answer {
            Err(error) if error.refusal() == Some(quorate_client::Refusal::Unsupported) => {
                bail!(BadInput(format!(
                    "{} runs an upstream etcd or an earlier release; upgrade it, or use `quorate snapshot save`. An etcd on hosts is given back with `quorate release`",
                    self.name
                )))
            }
            answer => answer.map_err(|it| anyhow::anyhow!("{it}; {UNKNOWN}")),
        }
    }
}
