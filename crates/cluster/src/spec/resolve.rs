//! Turns a spec into the cluster that is wanted: fills in every default and every address.

use core::net::Ipv6Addr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::check::{DEFAULT_PEER_PORT, Platform, ports_on_host};
use super::{API_VERSION, ClusterSpec, EtcdCluster, KIND, Metadata, NodeSpec, SpecError};
use crate::standby::WantedStandby;
use crate::{EngineOptions, NodeName, RemediationLimits, Wanted, WantedNode, canonical_value};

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
    let (name, token) = (&cluster.metadata.name, cluster.token());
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
    let index = cluster.node_names().iter().position(|n| n == node).unwrap_or_default();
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

    /// Fills in every default. If the spec has `replicas`, the nodes are on 127.0.0.1 with the
    /// given `ports`.
    ///
    /// # Errors
    ///
    /// A value is not possible, or the spec has `replicas` and `ports` lacks a node.
    pub fn resolve(&self, ports: &BTreeMap<NodeName, NodePorts>) -> Result<Wanted, SpecError> {
        self.refuse_external()?;
        self.check_values()?;
        self.spec.check_platform(Platform::Hosts)?;
        let mut nodes = BTreeMap::new();
        for (at, name) in self.node_names().into_iter().enumerate() {
            let node = match &self.spec.nodes {
                Some(nodes) => self.node_on_host(&nodes[at]),
                None => local_node(&name, ports)?,
            };
            nodes.insert(name, node);
        }
        Ok(self.wanted(nodes, RemediationLimits::default()))
    }

    /// Checks whether this spec can be followed on Kubernetes.
    ///
    /// # Errors
    ///
    /// A value is not possible, or the spec names hosts.
    pub fn check_on_kubernetes(&self) -> Result<(), SpecError> {
        self.refuse_external()?;
        self.check_values()?;
        self.spec.check_platform(Platform::Kubernetes)?;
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

    /// Fills in every default for Kubernetes. `addresses` must have an entry for each of
    /// [`Self::node_names`]; further entries are ignored.
    ///
    /// # Errors
    ///
    /// As for [`Self::check_on_kubernetes`], or `addresses` lacks a node.
    pub fn resolve_on_kubernetes(
        &self,
        addresses: &BTreeMap<NodeName, WantedNode>,
    ) -> Result<Wanted, SpecError> {
        self.check_on_kubernetes()?;
        let mut nodes = BTreeMap::new();
        for name in self.node_names() {
            let Some(node) = addresses.get(&name) else {
                let what = format!("no address is known for {name}");
                let fix = "give each node an address first";
                return Err(SpecError::at("spec.replicas", what, fix));
            };
            nodes.insert(name, node.clone());
        }
        let mut for_pods = self.clone();
        for_pods.spec.hosts = None;
        Ok(for_pods.wanted(nodes, RemediationLimits::on_kubernetes()))
    }

    fn wanted(&self, nodes: BTreeMap<NodeName, WantedNode>, default: RemediationLimits) -> Wanted {
        Wanted {
            name: self.metadata.name.clone(),
            token: self.token().to_owned(),
            nodes,
            options: self.options(),
            remediation: self.remediation(default),
            delays: crate::Delays::default(),
            upkeep: self.spec.upkeep_policy(),
            rollout: self.spec.rollout_policy(),
            standby: WantedStandby {
                given: self.spec.standby.clone(),
                substitute: None,
                tls_goal: self.spec.tls_goal().unwrap_or_default(),
            },
            is_restored: self.spec.restore.is_some(),
            defaults: crate::Defaults::Former,
        }
    }

    /// The addresses of a node whose host the spec names.
    fn node_on_host(&self, node: &NodeSpec) -> WantedNode {
        let host = match node.address.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => node.address.clone(),
        };
        let (peer, clients) = ports_on_host(&self.spec, node);
        let url = |port: u16| format!("http://{host}:{port}");
        WantedNode {
            peer_url: url(peer.unwrap_or(DEFAULT_PEER_PORT)),
            client_urls: clients.iter().map(|port| url(*port)).collect(),
        }
    }

    /// The engine's settings, without TLS.
    pub fn options(&self) -> EngineOptions {
        let options = self.spec.options.clone().unwrap_or_default();
        // `ok` drops no setting, because `check` has refused every value without a canonical form.
        let canonical = |(name, value): (&String, &String)| {
            Some((name.clone(), canonical_value(name, value).ok()?))
        };
        let hosts = self.spec.hosts.clone().unwrap_or_default();
        EngineOptions {
            client_listen_ip: hosts.client_listen_ip(),
            extra_client_urls: hosts.extra_client_urls,
            metrics_urls: hosts.metrics_urls,
            ignores_common_names: hosts.ignore_common_names == Some(true),
            has_auth: self.spec.auth.is_some(),
            has_backups: self.spec.backup.as_ref().is_some_and(super::BackupSpec::is_enabled),
            tls: None,
            heartbeat_interval_ms: options.heartbeat_interval_ms,
            election_timeout_ms: options.election_timeout_ms,
            snapshot_count: options.snapshot_count,
            quota_backend_bytes: options.quota_backend_bytes,
            max_request_bytes: options.max_request_bytes,
            extra: options
                .settings
                .iter()
                .filter_map(canonical)
                .chain(self.spec.standby.iter().flat_map(super::StandbySpec::settings))
                .collect(),
        }
    }

    fn remediation(&self, default: RemediationLimits) -> RemediationLimits {
        let given = self.spec.remediation.clone().unwrap_or_default();
        RemediationLimits {
            enabled: given.enabled.unwrap_or(default.enabled),
            unhealthy_seconds: given.unhealthy_seconds.unwrap_or(default.unhealthy_seconds),
            learner_timeout_seconds: given
                .learner_timeout_seconds
                .unwrap_or(default.learner_timeout_seconds),
            max_replacements_per_day: given
                .max_replacements_per_day
                .unwrap_or(default.max_replacements_per_day),
            keep_aside: given.keep_aside.unwrap_or(default.keep_aside),
        }
    }
}

/// The addresses of a node on this machine, with its ports from `ports`.
fn local_node(
    name: &NodeName,
    ports: &BTreeMap<NodeName, NodePorts>,
) -> Result<WantedNode, SpecError> {
    let Some(ports) = ports.get(name) else {
        let what = format!("no ports are known for {name}");
        let fix = "name the hosts under spec.nodes; only quorate up picks ports by itself";
        return Err(SpecError::at("spec.replicas", what, fix));
    };
    Ok(WantedNode {
        peer_url: format!("http://127.0.0.1:{}", ports.peer),
        client_urls: vec![format!("http://127.0.0.1:{}", ports.client)],
    })
}
