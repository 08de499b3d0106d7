//! What follows from a cluster file as a whole: the cluster's token, the names of its nodes, and
//! where it can run.

use serde::{Deserialize, Serialize};

use super::check::SpecTarget;
use super::{API_VERSION, ClusterSpec, EtcdCluster, KIND, Metadata, SpecError};
use crate::NodeName;

/// The ports that `quorate up` has chosen for a node on this machine. They are saved in the
/// cluster's home directory, so that the node keeps them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodePorts {
    /// The port that other members connect to.
    pub peer: u16,
    /// The port that clients connect to.
    pub client: u16,
}

/// The cluster that `quorate up` runs if no file is given: three nodes on this machine.
pub fn default_local_cluster(name: &str) -> EtcdCluster {
    EtcdCluster {
        api_version: API_VERSION.to_owned(),
        kind: KIND.to_owned(),
        metadata: Metadata { name: name.to_owned(), namespace: None },
        spec: ClusterSpec { replicas: Some(3), ..ClusterSpec::default() },
    }
}

/// Checks that the spec is for the cluster that a home directory already has. The name and token of
/// a cluster cannot be changed.
///
/// # Errors
///
/// The name or the token differs from that of the cluster in the home.
pub fn check_same_cluster(
    old_name: &str,
    old_token: &str,
    cluster: &EtcdCluster,
) -> Result<(), SpecError> {
    let fix = |old: &str| {
        format!("write {old} again, or start the new cluster in another home (--home DIR)")
    };
    let name = &cluster.metadata.name;
    let token = cluster.token();

    if name != old_name {
        let what = format!("{name} is not the cluster of this home, which is {old_name}");
        return Err(SpecError::at("metadata.name", what, fix(old_name)));
    }
    if token != old_token {
        let what = format!(
            "{token:?} cannot take the place of the token {old_token:?}, which the identity of \
             the cluster's members rests on"
        );
        return Err(SpecError::at("spec.token", what, fix(old_token)));
    }
    Ok(())
}

/// The error for a node that is to run on this machine, and whose address does not belong to it.
pub fn remote_address_error(cluster: &EtcdCluster, node: &NodeName, address: &str) -> SpecError {
    let index = cluster.node_names().iter().position(|name| name == node).unwrap_or_default();
    SpecError::at(
        format!("spec.nodes[{index}].address"),
        format!("{address} of {node} is not an address of this machine"),
        "for a new cluster on several hosts, give every node its host's address and run `quorate up` \
         on each, or use `quorate render`; to try it here, use addresses such as 127.0.0.1, \
         127.0.0.2 and 127.0.0.3",
    )
}

impl EtcdCluster {
    /// The cluster token. Default: the cluster's name.
    pub fn token(&self) -> &str {
        self.spec.token.as_deref().unwrap_or(&self.metadata.name)
    }

    /// The names of the nodes in order: those under `nodes`, or else NAME-0, NAME-1 and so on.
    pub fn node_names(&self) -> Vec<NodeName> {
        match &self.spec.nodes {
            Some(nodes) => nodes.iter().map(|node| NodeName(node.name.clone())).collect(),
            None => (0..self.spec.replicas.unwrap_or(0))
                .map(|at| NodeName(format!("{}-{at}", self.metadata.name)))
                .collect(),
        }
    }

    /// True if the spec has `replicas` instead of named hosts, so that [`Self::resolve`] needs
    /// ports for the nodes.
    pub fn needs_ports(&self) -> bool {
        self.spec.nodes.is_none() && self.spec.external.is_none()
    }

    /// The paths of those fields in this spec that have an effect on Kubernetes only.
    pub fn kubernetes_only_fields(&self) -> Vec<&'static str> {
        let has_replicas = self.needs_ports();
        [
            ("metadata.namespace", self.metadata.namespace.is_some()),
            ("spec.clientPorts", has_replicas && self.spec.client_ports.is_some()),
            ("spec.peerPort", has_replicas && self.spec.peer_port.is_some()),
        ]
        .into_iter()
        .chain(self.spec.kubernetes_fields())
        .filter_map(|(path, given)| given.then_some(path))
        .collect()
    }

    /// Checks whether this spec can be followed on one machine or on hosts.
    pub(crate) fn check_on_hosts(&self) -> Result<(), SpecError> {
        self.refuse_external()?;
        self.check_values()?;
        self.spec.check_platform(SpecTarget::Hosts)
    }

    /// Checks whether this spec can be followed on Kubernetes.
    ///
    /// # Errors
    ///
    /// A value is not possible, or the spec names hosts.
    pub fn check_on_kubernetes(&self) -> Result<(), SpecError> {
        self.refuse_external()?;
        self.check_values()?;
        self.spec.check_platform(SpecTarget::Kubernetes)?;

        if self.spec.nodes.is_some() {
            let what = "nodes is for hosts outside of Kubernetes";
            return Err(SpecError::at("spec.nodes", what, "write replicas: 3 instead"));
        }
        if self.spec.hosts.is_some() {
            let what = "this is for hosts outside of Kubernetes";
            return Err(SpecError::at("spec.hosts", what, "leave it out"));
        }
        Ok(())
    }
}
