//! The command `quorate operator`, which reads the options and runs the Kubernetes operator in
//! `crates/operator/` until a signal stops it.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_cluster::spec::is_dns_subdomain;
use quorate_io::StopSignals;
use quorate_node::embedded::LogSettings;
use quorate_operator::{LeaseRef, Options, run as run_operator};
use tokio::sync::watch;

use super::prelude::*;
use super::terminal::logging;

/// Run the Kubernetes operator, which manages EtcdCluster resources
///
/// Runs the members of each cluster as pods and repairs failures in the safe order. The status of
/// each resource and its events say what the operator does and why. The API server is found as
/// kubectl finds it (KUBECONFIG), or through the service account in a pod. Of several operators
/// with the same Lease, only the one that holds it acts.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// Manage only the clusters of this namespace; can be given several times [default: all]
    #[arg(long, value_name = "NS")]
    namespace: Vec<String>,
    /// The image for members whose spec names none
    #[arg(long, value_name = "IMAGE", env = "QUORATE_NODE_IMAGE")]
    node_image: String,
    /// How many clusters are restarted for a new --node-image at a time, once the first has passed
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    max_upgrades: u16,
    /// The DNS domain of this Kubernetes, for the full names of Services in certificates
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    #[arg(value_parser = parse_cluster_domain)]
    cluster_domain: String,
    /// Watch the clusters' Secrets instead of reading them each minute; needs the right to list Secrets
    #[arg(long)]
    watch_secrets: bool,
    /// The address that serves /metrics, /healthz and /readyz
    #[arg(long, value_name = "HOST:PORT", default_value = "0.0.0.0:8080")]
    metrics_listen: SocketAddr,
    /// The name of the Lease; only the operator that holds it acts
    #[arg(long, value_name = "NAME", default_value = "quorate-operator")]
    lease_name: String,
    /// The namespace of that Lease
    #[arg(long, value_name = "NS", env = "POD_NAMESPACE")]
    lease_namespace: Option<String>,
    /// Act without a Lease; then no other operator may run
    #[arg(long)]
    no_lease: bool,
    /// The name of this operator in the Lease and in events
    #[arg(long, value_name = "NAME", env = "POD_NAME", hide = true)]
    identity: Option<String>,
    /// The format of the log
    #[arg(long, value_name = "FORMAT", value_parser = ["text", "json"], default_value = "text")]
    log_format: String,
}

const AFTER_HELP: &str = "\
Environment:
  QUORATE_LOG    the log filter: debug, or info,kube=debug

Examples:
  quorate crd | kubectl apply --server-side -f -
  quorate operator --node-image quorate:0.6.0 --no-lease     outside of a pod, for a try
  helm install quorate charts/quorate -n quorate-system --create-namespace";

/// A DNS name has at most 253 characters, of which a Service and its namespace take up to 132.
const MAX_DOMAIN_LENGTH: usize = 120;

fn parse_cluster_domain(domain: &str) -> Result<String, String> {
    let is_name = is_dns_subdomain(domain) && domain.split('.').all(|it| it.len() <= 63);
    // The address of the DNS server stands next to the domain in the kubelet's configuration.
    let is_address = domain.parse::<Ipv4Addr>().is_ok();
    if domain.len() <= MAX_DOMAIN_LENGTH && is_name && !is_address {
        return Ok(domain.to_owned());
    }
    Err(format!(
        "write a DNS name such as cluster.local: in lower case, without a dot at either end, and \
         with at most {MAX_DOMAIN_LENGTH} characters"
    ))
}

pub(crate) fn run(args: Args) -> Result<()> {
    let lease = match (args.no_lease, args.lease_namespace) {
        (true, _) => None,
        (false, Some(namespace)) => Some(LeaseRef { namespace, name: args.lease_name }),
        (false, None) => refuse!(
            "--lease-namespace is not given and POD_NAMESPACE is not set: name the \
                        namespace of the Lease, or say --no-lease"
        ),
    };
    logging::init(&LogSettings { json: args.log_format == "json", ..LogSettings::default() });
    let identity =
        args.identity.unwrap_or_else(|| format!("quorate-operator-{}", std::process::id()));
    let options = Options {
        namespaces: args.namespace,
        node_image: args.node_image,
        max_upgrades: args.max_upgrades,
        cluster_domain: args.cluster_domain,
        watches_secrets: args.watch_secrets,
        listen: args.metrics_listen,
        lease,
        identity,
    };
    // One thread is enough. The operator mostly waits for answers from the API server and from
    // members, and to hand an answer to another thread costs more than to process it.
    block_on(async {
        let (stop, stopped) = watch::channel(false);
        let mut signals = StopSignals::new()?;
        tokio::spawn(async move {
            signals.wait_for_signal().await;
            tracing::info!("the operator ends once its turns have ended");
            // This fails only if the operator has ended already, and then there is nothing to stop.
            let _ = stop.send(true);
        });
        anyhow::Ok(run_operator(options, stopped).await?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_domain_is_a_dns_name_that_leaves_room_for_a_service() {
        for domain in ["cluster.local", "k8s", "eu-1.example.org"] {
            assert_eq!(parse_cluster_domain(domain).as_deref(), Ok(domain));
        }
        let (long_label, long) = ("a".repeat(64), "a.".repeat(60) + "a");
        for domain in
            ["", ".local", "local.", "Local", "*.local", "a-.b", "10.96.0.10", &long_label, &long]
        {
            assert!(parse_cluster_domain(domain).is_err(), "{domain}");
        }
    }
}
