//! The command `quorate crd`, which prints the `CustomResourceDefinition` of `EtcdCluster`.

use quorate_operator::crd::crd_yaml;

/// Print the CustomResourceDefinition of EtcdCluster, for a Kubernetes cluster
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate crd | kubectl apply --server-side -f -\n  \
                        quorate crd > etcdclusters.quorate.dev.yaml")]
pub(crate) struct Args {}

pub(crate) fn run(_args: Args) -> anyhow::Result<()> {
    print!("{}", crd_yaml()?);
    Ok(())
}
