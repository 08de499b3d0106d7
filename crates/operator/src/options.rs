//! The options with which the operator is started.

use std::net::SocketAddr;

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

/// The namespace and the name of a Lease.
#[derive(Clone, Debug)]
pub struct LeaseRef {
    /// The namespace of the Lease.
    pub namespace: String,
    /// The name of the Lease.
    pub name: String,
}
