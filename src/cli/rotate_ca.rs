//! The command `quorate rotate-ca`, which has a cluster's own CA replaced.

use std::process::ExitCode;

use super::cluster_args::ClusterArg;
use super::cluster_command::ClusterCommand;
use crate::access::Request;

/// Replace the cluster's own CA, and all certificates that Quorate manages
///
/// `quorate up` does the work while the cluster serves. The former CA stays trusted for
/// spec.tls.formerCaDays, by default 30. Within that time, every client needs the new ca.crt and a
/// new certificate. If a key has leaked, set that field to 0.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterArg,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    Request::RotateCa.run_on(args.cluster.to_home())
}
