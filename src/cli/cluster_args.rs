//! The options with which a user names a cluster that is not in Kubernetes.

use std::path::PathBuf;

use super::BadInput;
use super::known_clusters;
use super::tls_args::TlsArgs;
use super::user_args::UserArgs;
use crate::access::{Endpoints, HomeSelector, KUBEADM_MANIFEST, Selector};

/// The option `--home` of commands that read a cluster file.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HomeArg {
    /// The cluster's home, the directory with the data of its nodes [default: the home that this
    /// cluster has already, else ./.quorate/CLUSTER]
    #[arg(long, value_name = "DIR")]
    pub(crate) home: Option<PathBuf>,
}

/// The options `--home` and `--file` of commands for an existing cluster.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ClusterArg {
    /// The cluster's home, the directory with the data of its nodes [default: the only home below
    /// ./.quorate, or the home of the cluster that `quorate up` started from this directory, or
    /// that of this host's agent]
    #[arg(long, value_name = "DIR")]
    home: Option<PathBuf>,
    /// The cluster file that `quorate up` was started with; names the cluster instead of --home
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl ClusterArg {
    /// Whether the user named a cluster with `--home` or `--file`.
    pub(crate) fn is_given(&self) -> bool {
        self.home.is_some() || self.file.is_some()
    }

    pub(crate) fn to_home(&self) -> HomeSelector {
        HomeSelector { dir: self.home.clone(), file: self.file.clone() }
    }
}

/// The option of commands that work only on one host among several.
#[derive(Debug, clap::Args)]
pub(super) struct HostHomeArg {
    /// The cluster's home on this host [default: the home of this host's agent]
    #[arg(long, value_name = "DIR")]
    home: Option<PathBuf>,
}

impl HostHomeArg {
    pub(super) fn to_home(&self) -> HomeSelector {
        HomeSelector { dir: self.home.clone(), file: None }
    }
}

/// The options that name kubeadm's etcd.
#[derive(Debug, clap::Args)]
pub(super) struct KubeadmArg {
    /// On a control-plane node, as root: take the endpoints and certificates of kubeadm's etcd
    #[arg(long, conflicts_with_all = ["home", "file"])]
    kubeadm: bool,
    /// With --kubeadm: the manifest of etcd's static pod [default: /etc/kubernetes/manifests/etcd.yaml]
    #[arg(long, value_name = "FILE", requires = "kubeadm")]
    manifest: Option<PathBuf>,
}

impl KubeadmArg {
    /// `None` without `--kubeadm`. It must not come with endpoints on the command line.
    pub(super) fn to_selector(&self, has_endpoints: bool) -> Result<Option<Selector>, BadInput> {
        if self.kubeadm && has_endpoints {
            return Err(BadInput("give either --kubeadm or --endpoints".to_owned()));
        }
        let manifest = self.manifest.clone().unwrap_or_else(|| KUBEADM_MANIFEST.into());
        Ok(self.kubeadm.then_some(Selector::Kubeadm(manifest)))
    }
}

/// The options of commands that look at a cluster with a home here, or at any etcd.
#[derive(Debug, clap::Args)]
pub(super) struct AnyClusterArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    /// Client URLs of any etcd, 3.4 to 3.7; its other members are found [default: ETCDCTL_ENDPOINTS]
    // clap would take the variable for a conflict with the options that are meant to override it.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', conflicts_with_all = ["home", "file"])]
    #[expect(clippy::doc_markdown, reason = "the help would show the backticks")]
    endpoints: Vec<String>,
    #[command(flatten)]
    kubeadm: KubeadmArg,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    user: UserArgs,
}

/// Which cluster a command takes if no option names one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    /// The cluster of this machine, else `ETCDCTL_ENDPOINTS`.
    Home,
    /// `ETCDCTL_ENDPOINTS`, else the cluster of this machine, else etcdctl's default.
    Variable,
}

impl AnyClusterArgs {
    /// This may wait for a password to be typed.
    pub(super) fn to_selector(&self, preference: Preference) -> anyhow::Result<Selector> {
        if let Some(selector) = self.kubeadm.to_selector(!self.endpoints.is_empty())? {
            return Ok(selector);
        }
        let variable = std::env::var("ETCDCTL_ENDPOINTS").ok().filter(|it| !it.is_empty());
        let has_no_home = || known_clusters::find_all().is_empty();
        let endpoints = match (preference, variable) {
            _ if self.cluster.is_given() => None,
            _ if !self.endpoints.is_empty() => Some(self.endpoints.join(",")),
            (Preference::Home, variable) => variable.filter(|_| has_no_home()),
            (Preference::Variable, variable) => {
                variable.or_else(|| has_no_home().then(|| "127.0.0.1:2379".to_owned()))
            }
        };
        match endpoints {
            Some(urls) => {
                let urls: Vec<_> = urls.split(',').map(str::to_owned).collect();
                select_endpoints(&urls, &self.tls, &self.user)
            }
            None if preference == Preference::Home => Ok(self.cluster.to_home().into()),
            None => Ok(Selector::Home(self.cluster.to_home(), self.user.credentials()?)),
        }
    }
}

/// Selects the members that `--endpoints` names. This may wait for a password to be typed.
pub(super) fn select_endpoints(
    endpoints: &[String],
    tls: &TlsArgs,
    user: &UserArgs,
) -> anyhow::Result<Selector> {
    let (urls, tls) = (tls.endpoint_urls(endpoints)?, tls.load()?);
    Ok(Selector::Endpoints(Endpoints::new(urls, tls, user.credentials()?)))
}
