//! The operator's process: it serves its pages, and runs the controller while it holds the Lease.

mod error;
mod leader_election;
mod lease_health;
mod pages;

use std::sync::Arc;
use std::time::Duration;

use quorate_io::sockets;
use quorate_reconcile::metrics::Metrics;
use tokio::sync::watch;

pub use self::error::OperatorError;
use self::leader_election::run_while_leader;
use self::lease_health::LeaseHealth;
use self::pages::serve_pages;
use crate::controller::clients::KubeClients;
use crate::options::Options;

/// How long the controller may take to finish its turns after the shutdown was requested.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `shutdown` becomes true, and then releases the Lease.
///
/// # Errors
///
/// [`OperatorError`]. The next operator continues whatever was not finished.
pub async fn run(
    options: Options,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), OperatorError> {
    let config = kube::Config::infer()
        .await
        .map_err(|error| OperatorError::NoKubernetes(Box::new(error)))?;
    let clients =
        KubeClients::new(config).map_err(|error| OperatorError::NoKubernetes(Box::new(error)))?;
    let metrics = Arc::new(Metrics::new()?);

    let listener = sockets::open(options.listen)
        .map_err(|source| OperatorError::Listen { address: options.listen, source })?;
    tracing::info!(listen = %options.listen, identity = options.identity, "the operator runs");
    let lease = LeaseHealth::default();
    let pages = tokio::spawn(serve_pages(listener, Arc::clone(&metrics), lease.clone()));

    let leading = run_while_leader(&clients, &options, metrics, lease, shutdown.clone());
    let result = tokio::select! {
        result = leading => result,
        () = wait_for_shutdown_deadline(&mut shutdown) => Ok(()),
    };

    pages.abort();
    result
}

async fn wait_for_shutdown_deadline(shutdown: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, which also asks for the end.
    let _ = shutdown.wait_for(|asked| *asked).await;
    tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
}
