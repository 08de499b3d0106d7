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

        let client_ports = nodes.first().and_then(|node| node.client_ports.clone());
        let peer_port = nodes.first().and_then(|node| node.peer_port);
        for node in &mut nodes {
            node.client_ports.take_if(|ports| Some(&*ports) == client_ports.as_ref());
            node.peer_port.take_if(|port| Some(*port) == peer_port);
        }

        let own = self.members.members.iter().find(|member| member.id == self.member);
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
            options: Some(self.to_options()).filter(|options| *options != OptionsSpec::default()),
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
        let cluster = self.members.cluster;
        let wanted = at_adoption(spec);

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
            let listed = wanted.nodes.iter().find(|(_, candidate)| {
                member.peer_urls.contains(&candidate.peer_url)
                    && candidate
                        .client_urls
                        .first()
                        .is_some_and(|url| member.client_urls.contains(url))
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
        if self.config.extra.get(ENABLE_V2).is_some_and(|value| value == "true") {
            settings.entry(ENABLE_V2.to_owned()).or_default();
        }

        let missing: Vec<_> = kept_settings(&self.config)
            .into_iter()
            .filter(|(name, _)| !settings.contains_key(name))
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let missing = missing.join(", ");
        if !missing.is_empty() {
            return Err(format!(
                "the etcd of {node} runs with {missing}, which the file lacks; add that to \
                 spec.options on all hosts, with the value that all members are to have"
            ));
        }

        let version = match engine {
            Engine::Upstream(path) => {
                Some(EtcdBinary::new(path).await.map_err(|refusal| refusal.detail)?.version())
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
        let own = self.members.members.iter().find(|member| member.id == self.member)?;
        let is_own =
            |url: &str| own.peer_urls.iter().any(|own_url| split_url(own_url) == split_url(url));
        spec.wanted.nodes.iter().find(|(_, node)| is_own(&node.peer_url)).map(|(name, _)| name)
    }

    /// One sentence for each thing that changes when this etcd is adopted as `node`.
    pub fn describe_changes(&self, spec: &HostSpec, node: &NodeName) -> Vec<String> {
        let mut lines = Vec::new();
        if self.config.name != node.0 {
            lines.push(format!("the member {} will be called {node}", self.config.name));
        }

        let settings = spec.wanted.options.settings();
        for (name, old) in self.config.extra.iter().filter(|(_, value)| !value.is_empty()) {
            if let Some(new) = settings.get(name).filter(|new| *new != old) {
                lines.push(format!("{name} changes from {old} to {new}"));
            }
        }
        lines.extend(
            self.ignored_settings
                .iter()
                .map(|name| format!("{name} is left out, because this etcd ignores it")),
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
    if config.extra.get("quota-backend-bytes").is_some_and(|quota| quota.starts_with('-')) {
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
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(nodes)
}

fn to_node(member: &Member) -> Result<NodeSpec, String> {
    let Member { id, name, .. } = member;
    if !member.has_client_urls() || member.role != Role::Voter {
        return Err(format!(
            "member {id} is not a voter that has started; start, promote or remove it"
        ));
    }

    let peer = match member.peer_urls.as_slice() {
        [url] => split_url(url),
        _ => None,
    };
    let Some((address, peer_port)) = peer else {
        return Err(format!(
            "{name} has the peer URLs {}; give it one URL for TCP with `etcdctl member update`",
            member.peer_urls.join(",")
        ));
    };
    if parse_ip(address).is_some_and(|ip| ip.is_loopback()) {
        return Err(format!(
            "other hosts cannot reach {name} at {address}; have it listen on its host's address, and \
             announce that with `etcdctl member update`"
        ));
    }

    // A node advertises one scheme. The ports with the other one are still served.
    let has_tls = member.client_urls.iter().any(|url| is_https(url));
    let clients = member
        .client_urls
        .iter()
        .filter(|url| is_https(url) == has_tls)
        .filter_map(|url| split_url(url));
    let ports: Vec<_> =
        clients.filter(|(host, _)| *host == address).map(|(_, port)| port).collect();
    if ports.is_empty() {
        return Err(format!(
            "{name} advertises no client URL at {address}, where its peers reach it; add one to its \
             listen-client-urls and advertise-client-urls, and restart it"
        ));
    }

    Ok(NodeSpec {
        name: to_dns_label(name),
        address: address.to_owned(),
        peer_port: Some(peer_port),
        client_ports: Some(ports),
    })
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
        peer: unless_default(stage.peer).map(|mode| PeerTlsSpec { mode: Some(mode) }),
        client: Some(client).filter(|client| *client != ClientTlsSpec::default()),
        issuer: Some(IssuerSpec { adopted: Some(AdoptedIssuerSpec {}), ..IssuerSpec::default() }),
        ..TlsSpec::default()
    }
}

/// A name in lower case, with a dash for each character that a name in a spec cannot have.
fn to_dns_label(name: &str) -> String {
    let allowed = |character: char| {
        if character.is_ascii_alphanumeric() { character.to_ascii_lowercase() } else { '-' }
    };
    name.chars().map(allowed).take(55).collect::<String>().trim_matches('-').to_owned()
}
