//! The errors that end the operator.

use std::net::SocketAddr;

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
