//! Describes the cluster of a running etcd as a spec, and finds what a spec would change about it.

use std::collections::BTreeMap;

use quorate_cluster::render::{NodeConfig, node_config};
use quorate_cluster::spec::{
    API_VERSION, AdoptedIssuerSpec, ClientCertificates, ClientTlsSpec, ClusterSpec, EtcdCluster,
    HostsSpec, IssuerSpec, KIND, Metadata, NodeSpec, OptionsSpec, PeerTlsSpec, TlsSpec,
    is_reserved_setting, is_tls_setting,
};
use quorate_cluster::tls::{TlsMode, TlsStage};
use quorate_cluster::{Member, MemberList, NodeName, Role, Wanted};
use quorate_node::listen_urls::is_https;
use quorate_node::upstream::EtcdBinary;
use quorate_node::upstream::findings::ENABLE_V2;

use super::RunningEtcd;
use super::certificates::is_set;
use super::listeners::{self, parse_ip, split_url};
use crate::machine::hosts::HostSpec;
use crate::machine::nodes::Engine;

/// The settings that have a field of their own in `spec.options`.
const TYPED_SETTINGS: [&str; 5] = [
    "heartbeat-interval",
    "election-timeout",
    "snapshot-count",
    "quota-backend-bytes",
    "max-request-bytes",
];

/// Whether a spec cannot have this setting in any field, and it is not a node's name or address.
pub(super) fn is_dropped_setting(name: &str) -> bool {
    let is_of_node = ["name", "data-dir"].contains(&name)
        || name.starts_with("initial-")
        || name.ends_with("-client-urls")
        || name.ends_with("-peer-urls");
    is_reserved_setting(name) && !is_of_node && !TYPED_SETTINGS.contains(&name)
}

/// Whether such a setting follows from `spec.tls` or `spec.hosts`.
pub(super) fn is_rendered_setting(name: &str) -> bool {
    is_tls_setting(name) || name.starts_with("listen-")
}

impl RunningEtcd {
    /// The spec that adopts this etcd's cluster. Without a `name`, it is named after its token.
    ///
    /// # Errors
    ///
    /// Why no spec can describe the cluster, with what to do.
    pub fn to_spec(&self, name: Option<String>) -> Result<EtcdCluster, String> {
        let mut nodes = to_nodes(&self.members)?;
        check_quota(&self.config)?;
        let client_ports = nodes.first().and_then(|it| it.client_ports.clone());
        let peer_port = nodes.first().and_then(|it| it.peer_port);
        for node in &mut nodes {
            node.client_ports.take_if(|it| Some(&*it) == client_ports.as_ref());
            node.peer_port.take_if(|it| Some(*it) == peer_port);
        }
        let own = self.members.members.iter().find(|it| it.id == self.member);
        let own = to_node(own.ok_or("the etcd here is not in its cluster's member list")?)?;
        let own_ports = own.client_ports.unwrap_or_default();
        let hosts = HostsSpec {
            adopt: Some(self.members.cluster.to_string()),
            ignore_common_names: self.ignores_common_names().then_some(true),
            root_password_file: self.root_password_file.clone(),
            ..listeners::describe(&self.config, self.stage.client, &own.address, &own_ports)
        };
        let token = &self.config.initial_cluster_token;
        let name = name.unwrap_or_else(|| to_dns_label(token));
        let spec = ClusterSpec {
            nodes: Some(nodes),
            client_ports,
            peer_port,
            token: (*token != name).then(|| token.clone()),
            options: Some(self.to_options()).filter(|it| *it != OptionsSpec::default()),
            hosts: Some(hosts),
            tls: self.stage.uses_tls().then(|| to_tls_spec(&self.stage)),
            ..ClusterSpec::default()
        };
        let metadata = Metadata { name, namespace: None };
        Ok(EtcdCluster { api_version: API_VERSION.into(), kind: KIND.into(), metadata, spec })
    }

    fn to_options(&self) -> OptionsSpec {
        let mut settings = kept_settings(&self.config);
        // Quorate would turn the old API on, and etcd has it off by default.
        if self.version.has_v2_api() {
            settings.entry(ENABLE_V2.to_owned()).or_insert_with(|| "false".to_owned());
        }
        to_options(settings)
    }

    fn ignores_common_names(&self) -> bool {
        self.stage.client_certificates && !is_set(&self.config.extra, "client-cert-auth")
    }

    /// Checks that agents with this spec and engine would keep the cluster's members and data, and
    /// that this etcd is the member of `node`.
    ///
    /// # Errors
    ///
    /// The first difference that forbids the adoption, with what to do.
    pub async fn check_adoption(
        &self,
        spec: &HostSpec,
        node: &NodeName,
        engine: &Engine,
    ) -> Result<(), String> {
        let again = "write the file again with `quorate adopt`";
        let (cluster, wanted) = (self.members.cluster, at_adoption(spec));
        if spec.adopted_cluster != Some(cluster) {
            return Err(format!(
                "spec.hosts.adopt: the etcd here is of cluster {cluster}; {again}"
            ));
        }
        if self.stage != spec.first_stage() {
            return Err(format!(
                "spec.tls is not the TLS that the etcd of {node} has; set up all members alike, {again}, and \
                 change spec.tls after the adoption"
            ));
        }
        if self.ignores_common_names() != wanted.options.ignores_common_names {
            return Err(format!(
                "spec.hosts.ignoreCommonNames does not match the client-cert-auth of {node}; set up all \
                 members alike, and {again}"
            ));
        }
        for member in &self.members.members {
            to_node(member)?;
            let listed = wanted.nodes.iter().find(|(_, it)| {
                member.peer_urls.contains(&it.peer_url)
                    && it.client_urls.first().is_some_and(|url| member.client_urls.contains(url))
            });
            if listed.is_none_or(|(name, _)| (name == node) != (member.id == self.member)) {
                let name = &member.name;
                return Err(format!(
                    "spec.nodes: no node has the URLs of the member {name}; {again}"
                ));
            }
        }
        if wanted.nodes.len() != self.members.members.len() {
            return Err(
                "spec.nodes has more nodes than the cluster; add them after the adoption".into()
            );
        }
        self.check_restart(spec, node, engine).await
    }

    /// Checks that a restart with this spec and engine would keep this etcd's settings and version.
    pub(super) async fn check_restart(
        &self,
        spec: &HostSpec,
        node: &NodeName,
        engine: &Engine,
    ) -> Result<(), String> {
        // A released etcd also has the settings that its stage of TLS has given it.
        let rendered = node_config(&spec.wanted, &[], node, "").for_upstream(Some(self.version.1));
        let mut settings = spec.wanted.options.settings();
        settings.extend(rendered.extra);
        if self.config.extra.get(ENABLE_V2).is_some_and(|it| it == "true") {
            settings.entry(ENABLE_V2.to_owned()).or_default();
        }
        let missing =
            kept_settings(&self.config).into_iter().filter(|it| !settings.contains_key(&it.0));
        let missing =
            missing.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ");
        if !missing.is_empty() {
            return Err(format!(
                "the etcd of {node} runs with {missing}, which the file lacks; add that to \
                 spec.options on all hosts, with the value that all members are to have"
            ));
        }
        let version = match engine {
            Engine::Upstream(path) => {
                Some(EtcdBinary::new(path).await.map_err(|it| it.detail)?.version())
            }
            Engine::Embedded => None,
        };
        if version != Some(self.version) {
            return Err(format!(
                "{node} runs etcd {}.{}, and the engine is another; name that etcd: --engine {}",
                self.version.0,
                self.version.1,
                self.service.program.display()
            ));
        }
        Ok(())
    }

    /// The node of a spec that has the peer URL of this etcd.
    pub fn node_in<'a>(&self, spec: &'a HostSpec) -> Option<&'a NodeName> {
        let own = self.members.members.iter().find(|it| it.id == self.member)?;
        let is_own = |url: &str| own.peer_urls.iter().any(|it| split_url(it) == split_url(url));
        spec.wanted.nodes.iter().find(|(_, it)| is_own(&it.peer_url)).map(|it| it.0)
    }

    /// One sentence for each thing that changes when this etcd is adopted as `node`.
    pub fn describe_changes(&self, spec: &HostSpec, node: &NodeName) -> Vec<String> {
        let mut lines = Vec::new();
        if self.config.name != node.0 {
            lines.push(format!("the member {} will be called {node}", self.config.name));
        }
        let settings = spec.wanted.options.settings();
        for (name, old) in self.config.extra.iter().filter(|it| !it.1.is_empty()) {
            if let Some(new) = settings.get(name).filter(|new| *new != old) {
                lines.push(format!("{name} changes from {old} to {new}"));
            }
        }
        lines.extend(
            self.ignored_settings
                .iter()
                .map(|it| format!("{it} is left out, because this etcd ignores it")),
        );
        lines.extend(listeners::describe_changes(
            &self.config,
            &node_config(&at_adoption(spec), &[], node, ""),
        ));
        if let Some(unit) = &self.service.unit {
            lines.push(format!(
                "if {unit} sets limits, priorities, a sandbox or variables such as GOMAXPROCS, give \
                 them to quorate.service too"
            ));
        } else {
            lines.push(format!(
                "no systemd unit runs the etcd of {node}; make sure that nothing starts it again \
                 when it ends, or at the next boot"
            ));
        }
        lines
    }
}

/// The settings that a spec has to have for an etcd.
pub(super) fn kept_settings(config: &NodeConfig) -> BTreeMap<String, String> {
    let mut settings = config.extra.clone();
    settings.retain(|name, value| !is_dropped_setting(name) && !value.is_empty());
    settings
}

pub(super) fn to_options(mut settings: BTreeMap<String, String>) -> OptionsSpec {
    let [
        heartbeat_interval_ms,
        election_timeout_ms,
        snapshot_count,
        quota_backend_bytes,
        max_request_bytes,
    ] = TYPED_SETTINGS.map(|name| settings.remove(name)?.parse().ok());
    OptionsSpec {
        heartbeat_interval_ms,
        election_timeout_ms,
        snapshot_count,
        quota_backend_bytes,
        max_request_bytes,
        settings,
    }
}

pub(super) fn check_quota(config: &NodeConfig) -> Result<(), String> {
    if config.extra.get("quota-backend-bytes").is_some_and(|it| it.starts_with('-')) {
        return Err(
            "this etcd has no quota; restart each member with a positive quota-backend-bytes"
                .to_owned(),
        );
    }
    Ok(())
}

/// A node for each member, in the order of their names.
pub(super) fn to_nodes(members: &MemberList) -> Result<Vec<NodeSpec>, String> {
    let mut nodes = members.members.iter().map(to_node).collect::<Result<Vec<_>, _>>()?;
    if nodes.len().is_multiple_of(2) {
        return Err(format!("the cluster has {} members; add or remove one first", nodes.len()));
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

fn to_node(member: &Member) -> Result<NodeSpec, String> {
    let Member { id, name, .. } = member;
    if !member.has_client_urls() || member.role != Role::Voter {
        return Err(format!(
            "member {id} is not a voter that has started; start, promote or remove it"
        ));
    }
    let peer = member.peer_urls.first().filter(|_| member.peer_urls.len() == 1);
    let Some((address, peer_port)) = peer.and_then(|it| split_url(it)) else {
        return Err(format!(
            "{name} has the peer URLs {}; give it one URL for TCP with `etcdctl member update`",
            member.peer_urls.join(",")
        ));
    };
    if parse_ip(address).is_some_and(|it| it.is_loopback()) {
        return Err(format!(
            "other hosts cannot reach {name} at {address}; have it listen on its host's address, and \
             announce that with `etcdctl member update`"
        ));
    }
    // A node advertises one scheme. The ports with the other one are still served.
    let has_tls = member.client_urls.iter().any(|it| is_https(it));
    let clients = member
        .client_urls
        .iter()
        .filter(|it| is_https(it) == has_tls)
        .filter_map(|it| split_url(it));
    let ports: Vec<_> = clients.filter(|it| it.0 == address).map(|it| it.1).collect();
    if ports.is_empty() {
        return Err(format!(
            "{name} advertises no client URL at {address}, where its peers reach it; add one to its \
             listen-client-urls and advertise-client-urls, and restart it"
        ));
    }
    let (name, address) = (to_dns_label(name), address.to_owned());
    Ok(NodeSpec { name, address, peer_port: Some(peer_port), client_ports: Some(ports) })
}

/// The nodes of a spec as they are started right after the adoption.
fn at_adoption(spec: &HostSpec) -> Wanted {
    spec.wanted.clone().with_tls(&spec.first_stage(), "")
}

fn to_tls_spec(stage: &TlsStage) -> TlsSpec {
    let unless_default = |mode| (mode != TlsMode::Required).then_some(mode);
    let asks_for_none = stage.client != TlsMode::Disabled && !stage.client_certificates;
    let client = ClientTlsSpec {
        mode: unless_default(stage.client),
        certificates: asks_for_none.then_some(ClientCertificates::None),
        names: Vec::new(),
    };
    TlsSpec {
        peer: unless_default(stage.peer).map(|it| PeerTlsSpec { mode: Some(it) }),
        client: Some(client).filter(|it| *it != ClientTlsSpec::default()),
        issuer: Some(IssuerSpec { adopted: Some(AdoptedIssuerSpec {}), ..IssuerSpec::default() }),
        ..TlsSpec::default()
    }
}

/// A name in lower case, with a dash for each character that a name in a spec cannot have.
fn to_dns_label(name: &str) -> String {
    let allowed = |it: char| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' };
    name.chars().map(allowed).take(55).collect::<String>().trim_matches('-').to_owned()
}
