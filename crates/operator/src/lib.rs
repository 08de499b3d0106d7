//! The Kubernetes operator. For each `EtcdCluster` resource it observes the cluster, plans one step
//! and carries it out, again and again.
//!
//! The planner is the same as in `quorate up`. [`pods`] is the executor, which joins these parts into a
//! turn: `read` turns API objects into facts, `decide` and `objects` are pure, `write` changes objects,
//! and [`status`] formats the report. The files beside them add the watches that start a turn, the
//! leader election, events, metrics and the resource definition.

mod cluster;
pub mod cluster_client;
mod controller;
pub mod crd;
mod decide;
mod error;
mod events;
pub mod kubeconfig;
mod leader_election;
mod lease_health;
mod memory;
mod objects;
#[cfg(any(test, feature = "paper"))]
pub mod paper;
pub mod pods;
mod read;
pub mod resource;
mod serve;
pub mod status;
mod upgrade_gate;
mod write;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_io::sockets;
use quorate_reconcile::metrics::Metrics;
use tokio::sync::watch;

/// The options of the operator.
#[derive(Clone, Debug)]
pub struct Options {
    /// The namespaces whose clusters this operator manages; all if empty.
    pub namespaces: Vec<String>,
    /// The image of the members whose spec names none.
    pub node_image: String,
    /// How many clusters are restarted for that image at a time.
    pub max_upgrades: u16,
    /// The DNS domain of this Kubernetes, for the full names of Services in certificates.
    pub cluster_domain: String,
    /// Whether the Secrets of the clusters are watched instead of polled.
    pub watches_secrets: bool,
    /// The address for `/metrics`, `/healthz` and `/readyz`.
    pub listen: SocketAddr,
    /// The Lease that an operator has to hold before it acts; `None` to act without one.
    pub lease: Option<LeaseRef>,
    /// The name of this operator in the Lease and in events, which is the name of its pod.
    pub identity: String,
}

/// How long the API server may take to answer a call.
const API_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The API server ends each watch after 290 s. kube notices a stream that stays silent for longer, but
/// would wait for ever for a list, or for the beginning of a watch.
const WATCH_READ_TIMEOUT: Duration = Duration::from_secs(310);

/// The two clients for the API server.
#[derive(Clone)]
struct KubeClients {
    /// For calls, which have a timeout.
    kube: kube::Client,
    /// For watches, which stay open.
    watch_client: kube::Client,
}

/// The namespace and the name of a Lease.
#[derive(Clone, Debug)]
pub struct LeaseRef {
    /// The namespace of the Lease.
    pub namespace: String,
    /// The name of the Lease.
    pub name: String,
}

/// Why the operator ended.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// No API server could be found or reached: set KUBECONFIG, or run it in a pod.
    #[error("cannot reach a Kubernetes API server")]
    NoKubernetes(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The address for metrics and health checks cannot be used.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's own error.
        source: std::io::Error,
    },
    /// The Lease could not be acquired or renewed. Another operator takes over, or this one does
    /// once it is started again.
    #[error("the lease cannot be kept")]
    Lease(#[source] kube_lease_manager::LeaseManagerError),
    /// The metrics could not be set up. This is a bug of Quorate.
    #[error("the metrics cannot be set up")]
    Metrics(#[from] prometheus::Error),
}

/// Runs until `shutdown` becomes true, and then releases the Lease.
///
/// # Errors
///
/// [`OperatorError`]. The next operator continues whatever was not finished.
pub async fn run(
    options: Options,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), OperatorError> {
    let no_kubernetes = |error| OperatorError::NoKubernetes(error);
    let mut config = kube::Config::infer().await.map_err(|e| no_kubernetes(Box::new(e)))?;
    // A watch waits for minutes, but a call that hangs would delay all turns of its cluster.
    let mut call_config = config.clone();
    call_config.read_timeout = Some(API_CALL_TIMEOUT);
    // Otherwise the time that a pooled connection was idle counts against its next call.
    call_config.reset_reader_on_write = true;
    // After a refusal, such as an eviction that the budget forbids, the next turn plans again. The
    // same call is not repeated.
    call_config.default_retry = false;
    // The watches retry by themselves, and have to see each error.
    config.default_retry = false;
    config.read_timeout = Some(WATCH_READ_TIMEOUT);
    let watch_client = kube::Client::try_from(config).map_err(|e| no_kubernetes(Box::new(e)))?;
    let kube = kube::Client::try_from(call_config).map_err(|e| no_kubernetes(Box::new(e)))?;
    let clients = KubeClients { kube, watch_client };
    let metrics = Arc::new(Metrics::new()?);
    let listener = sockets::open(options.listen)
        .map_err(|source| OperatorError::Listen { address: options.listen, source })?;
    tracing::info!(listen = %options.listen, identity = options.identity, "the operator runs");
    let lease = lease_health::LeaseHealth::default();
    let pages = tokio::spawn(serve::serve_pages(listener, Arc::clone(&metrics), lease.clone()));
    let leading = leader_election::run_while_leader(
        &clients,
        &options,
        Arc::clone(&metrics),
        lease,
        shutdown.clone(),
    );
    let result = tokio::select! {
        result = leading => result,
        () = wait_for_shutdown_deadline(&mut shutdown) => Ok(()),
    };
    pages.abort();
    result
}

/// Returns ten seconds after the shutdown was requested. The controller has that time to finish its
/// turns.
async fn wait_for_shutdown_deadline(shutdown: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, which also asks for the end.
    let _ = shutdown.wait_for(|asked| *asked).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
}
