//! Reaches the members of a cluster as root: by its home, by its endpoints, or through Kubernetes.

use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressFinish};
use quorate_client::{Client, Status};
use quorate_cluster::moves::{MoveAnswer, MoveRequest};
use quorate_cluster::tls::with_scheme;
use quorate_io::StopSignals;
use tokio::process::Child;

use crate::cli::BadInput;
use crate::cli::cluster_args::ClusterArg;
use crate::cli::forwarded_members::{ForwardedMembers, serves_tls};
use crate::cli::observer::Observer;
use crate::cli::tls_args::TlsArgs;
use crate::cli::user_args::UserArgs;
use crate::operator::cluster_client::ClusterClient;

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
pub(in crate::cli) struct Target {
    /// The cluster's name, or else its ID.
    pub(super) name: String,
    pub(super) client: Client,
    pub(super) url: String,
    pub(super) status: Status,
    _forwarders: Vec<Child>,
}

impl TargetArgs {
    pub(super) async fn find(self) -> anyhow::Result<Target> {
        if !self.endpoints.is_empty() {
            let urls = self.tls.endpoint_urls(&self.endpoints)?;
            let client = Client::with_tls(CALL_TIMEOUT, self.tls.load()?)
                .with_credentials(self.user.credentials()?);
            return Target::among(urls, client, None, Vec::new()).await;
        }
        let (home, record) = self.cluster.for_changing_command().find_cluster()?;
        let mut observer = Observer::open(&home, &record)?;
        let (observed, has_tls) = (
            observer.observe_and_confirm().await?.observed,
            serves_tls(home.read_status()?.as_ref()),
        );
        let list = observed.members.known().context("no quorum answers; see `quorate status`")?;
        let urls = list
            .members
            .iter()
            .filter_map(|it| Some(with_scheme(it.client_urls.first()?, has_tls)));
        Target::among(
            urls.collect(),
            observer.root_client(CALL_TIMEOUT),
            Some(record.name),
            Vec::new(),
        )
        .await
    }
}

impl Target {
    /// Reaches the pods through `kubectl port-forward`.
    pub(in crate::cli) async fn in_kubernetes(
        kube: &ClusterClient,
        name: &str,
    ) -> anyhow::Result<Target> {
        let ForwardedMembers { tls, urls, forwarders } = ForwardedMembers::open(kube, name).await?;
        let urls = urls.into_iter().map(|it| it.1.inspect_err(|it| eprintln!("warning: {it:#}")));
        let urls = urls.flatten().collect();
        Target::among(urls, Client::with_tls(CALL_TIMEOUT, tls), Some(name.to_owned()), forwarders)
            .await
    }

    async fn among(
        urls: Vec<String>,
        client: Client,
        name: Option<String>,
        forwarders: Vec<Child>,
    ) -> anyhow::Result<Target> {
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
            name: name.unwrap_or_else(|| status.cluster.to_string()),
            client,
            url,
            status,
            _forwarders: forwarders,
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
