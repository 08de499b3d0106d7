//! The fields of a spec that only the agents of several hosts follow, and their checks.

use core::net::{IpAddr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::check::{CheckResult, DEFAULT_PEER_PORT, check_absolute_path, ports_on_host};
use super::{ClusterSpec, SpecError};
use crate::ClusterId;
use crate::tls::TlsMode;

/// In a listen URL, this stands for the address of each node.
pub const NODE_ADDRESS: &str = "$ADDRESS";
/// The most items in each list of [`HostsSpec`]. The schema has the same limit.
const MAX_ITEMS: usize = 16;

/// Settings of a cluster on several hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct HostsSpec {
    /// The ID of the running etcd cluster that the agents take over, in hexadecimal; `quorate
    /// adopt` writes it. With this field, they never bootstrap a new cluster. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 16))]
    pub adopt: Option<String>,
    /// While true, the agents give their members to systemd and then leave them alone; `quorate
    /// release` sets it. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<bool>,
    /// Where each node listens for clients besides its own address: a loopback address such as
    /// 127.0.0.1, or 0.0.0.0 for all addresses of its host. Default: nowhere else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 45))]
    pub client_listen_address: Option<String>,
    /// Further URLs at which each node serves clients, such as `http://127.0.0.1:2379`. The host is
    /// a loopback address, 0.0.0.0, or `$ADDRESS` for that of the node. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 64)))]
    pub extra_client_urls: Vec<String>,
    /// URLs of the same form that serve only metrics and health checks. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 64)))]
    pub metrics_urls: Vec<String>,
    /// If true, a client's certificate names no user, as in an etcd without `client-cert-auth`.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_common_names: Option<bool>,
    /// The absolute path of a file on each host with the password of the user root. The agents
    /// need it if authentication is enabled and no certificate makes them root. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 4096))]
    pub root_password_file: Option<String>,
    /// Directories in which the agents keep client certificates current, for applications on the
    /// same hosts. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub certificate_copies: Vec<CertificateCopySpec>,
}

/// A copy of a client certificate from the cluster's own CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CertificateCopySpec {
    /// The absolute path of a directory for `tls.crt`, `tls.key` and `ca.crt`. Only its owner can
    /// read them. A host without this directory gets no copy.
    #[schemars(length(min = 1, max = 4096))]
    pub directory: String,
    /// A user of `spec.auth` that has no password. Default: the certificate that names no user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub user: Option<String>,
}

impl ClusterSpec {
    /// The file with the password by which the agents log in as root.
    pub fn root_password_file(&self) -> Option<&str> {
        self.hosts.as_ref()?.root_password_file.as_deref()
    }
}

impl HostsSpec {
    /// The cluster to take over, in a spec whose values were checked.
    pub fn adopted_cluster(&self) -> Option<ClusterId> {
        self.adopt.as_ref()?.parse().ok()
    }

    /// The further address for clients, in a spec whose values were checked.
    pub(crate) fn client_listen_ip(&self) -> Option<IpAddr> {
        let ip: IpAddr = self.client_listen_address.as_ref()?.parse().ok()?;
        (ip.is_loopback() || ip.is_unspecified()).then_some(ip)
    }

    pub(super) fn check(&self, spec: &ClusterSpec) -> CheckResult {
        if let (Some(text), None) = (&self.adopt, self.adopted_cluster()) {
            let what = format!("{text:?} is not the ID of a cluster");
            let fix = "write the hexadecimal number that `quorate adopt` prints";
            return Err(SpecError::at("spec.hosts.adopt", what, fix));
        }
        if let (Some(text), None) = (&self.client_listen_address, self.client_listen_ip()) {
            let what = format!("{text:?} is not an IP address that every host has");
            let fix = "write 127.0.0.1, or 0.0.0.0 for all addresses";
            return Err(SpecError::at("spec.hosts.clientListenAddress", what, fix));
        }
        let lengths = [
            ("extraClientUrls", self.extra_client_urls.len()),
            ("metricsUrls", self.metrics_urls.len()),
            ("certificateCopies", self.certificate_copies.len()),
        ];
        if let Some((field, length)) = lengths.into_iter().find(|it| it.1 > MAX_ITEMS) {
            let (what, fix) = (format!("there are {length}"), format!("keep at most {MAX_ITEMS}"));
            return Err(SpecError::at(format!("spec.hosts.{field}"), what, fix));
        }
        if self.ignore_common_names == Some(true) && spec.auth.is_some() {
            let what = "spec.auth knows root and other users by their certificates";
            return Err(SpecError::at(
                "spec.hosts.ignoreCommonNames",
                what,
                "leave out one of the two",
            ));
        }
        check_absolute_path("spec.hosts.rootPasswordFile", self.root_password_file.as_deref())?;
        self.check_listen_urls(spec)?;
        self.check_copies(spec)
    }

    fn check_listen_urls(&self, spec: &ClusterSpec) -> CheckResult {
        let has_tls = spec.tls_goal().is_some_and(|it| it.client != TlsMode::Disabled);
        let mut taken = Vec::new();
        for node in spec.nodes.iter().flatten() {
            // A node with a host name listens on all addresses.
            let is_named = node.address.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
            let host = if is_named { ListenHost::All } else { ListenHost::Node };
            let (peer, clients) = ports_on_host(spec, node);
            taken.push((host, peer.unwrap_or(DEFAULT_PEER_PORT)));
            for host in self.client_listen_ip().and_then(ListenHost::of).into_iter().chain([host]) {
                taken.extend(clients.iter().map(|port| (host, *port)));
            }
        }
        let lists =
            [("extraClientUrls", &self.extra_client_urls), ("metricsUrls", &self.metrics_urls)];
        for (field, urls) in lists {
            for (at, url) in urls.iter().enumerate() {
                let refuse = |what: &str, fix| {
                    Err(SpecError::at(
                        format!("spec.hosts.{field}[{at}]"),
                        format!("{url:?} {what}"),
                        fix,
                    ))
                };
                let Some((host, port)) = parse_listen_url(url) else {
                    let fix = "write one such as http://127.0.0.1:2381 or http://$ADDRESS:2381";
                    return refuse("is no URL that every host can listen on", fix);
                };
                if url.starts_with("https") && !has_tls {
                    return refuse("needs TLS for clients", "write http, or add spec.tls");
                }
                if taken.iter().any(|it| it.1 == port && it.0.overlaps(host)) {
                    return refuse(
                        "has a port that the nodes already use there",
                        "choose another port",
                    );
                }
                taken.push((host, port));
            }
        }
        Ok(())
    }

    fn check_copies(&self, spec: &ClusterSpec) -> CheckResult {
        for (at, copy) in self.certificate_copies.iter().enumerate() {
            let path = format!("spec.hosts.certificateCopies[{at}]");
            check_absolute_path(&format!("{path}.directory"), Some(&copy.directory))?;
            let is_same = |it: &CertificateCopySpec| {
                it.directory.trim_end_matches('/') == copy.directory.trim_end_matches('/')
            };
            let (what, fix) = if spec.tls.is_none() || !spec.tls_issuer().is_own() {
                (
                    "only the cluster's own CA issues certificates for applications",
                    "write `tls: {}`, or leave this out",
                )
            } else if copy.user.as_ref().is_some_and(|it| !spec.certificate_users().contains(it)) {
                ("this user gets no certificate", "name a user of spec.auth that has no password")
            } else if self.certificate_copies[..at].iter().any(is_same) {
                ("another copy has this directory", "give each its own")
            } else {
                continue;
            };
            return Err(SpecError::at(path, what, fix));
        }
        Ok(())
    }
}

/// An address that means the same on every host.
#[derive(Clone, Copy, PartialEq)]
enum ListenHost {
    Node,
    Loopback(IpAddr),
    All,
}

impl ListenHost {
    fn of(ip: IpAddr) -> Option<ListenHost> {
        let loopback = ip.is_loopback().then_some(ListenHost::Loopback(ip));
        loopback.or(ip.is_unspecified().then_some(ListenHost::All))
    }

    fn overlaps(self, other: ListenHost) -> bool {
        self == other || self == ListenHost::All || other == ListenHost::All
    }
}

fn parse_listen_url(url: &str) -> Option<(ListenHost, u16)> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let socket: SocketAddr = rest.replacen(NODE_ADDRESS, "0.0.0.0", 1).parse().ok()?;
    let host = if rest.starts_with(NODE_ADDRESS) {
        ListenHost::Node
    } else {
        ListenHost::of(socket.ip())?
    };
    (socket.port() != 0).then_some((host, socket.port()))
}
