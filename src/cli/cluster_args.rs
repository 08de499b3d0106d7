//! The options with which a user names a cluster that is not in Kubernetes.

use std::path::PathBuf;

use super::tls_args::TlsArgs;
use super::user_args::UserArgs;
use crate::access::{Endpoints, HomeSelector, Selector};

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

/// Selects the members that `--endpoints` names. This may wait for a password to be typed.
pub(super) fn select_endpoints(
    endpoints: &[String],
    tls: &TlsArgs,
    user: &UserArgs,
) -> anyhow::Result<Selector> {
    let (urls, tls) = (tls.endpoint_urls(endpoints)?, tls.load()?);
    Ok(Selector::Endpoints(Endpoints { urls, tls, credentials: user.credentials()? }))
}
