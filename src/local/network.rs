//! Answers questions about the network before a cluster is started: which ports are free, which
//! addresses belong to this machine, and whether a member already answers at one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};

use futures_util::future::join_all;
use quorate_client::{ClientError, TimeLimit, peer};
use quorate_cluster::spec::NodePorts;
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{ClusterId, NodeName, Wanted, founding_cluster_id, founding_member_id};
use quorate_io::sockets;
use quorate_io::tls::{HttpVersions, NO_TLS_REASON, ServerTrust, Tls, TlsSettings, find_rejection};
use quorate_node::listen_urls;
use tokio::time::timeout;

use super::LocalError;
use super::process_discovery::discover_processes;

/// The lowest port that is given to a node.
const LOWEST_PORT: u16 = 10_240;
/// The first port that Linux uses for outgoing connections by default. This is assumed if the
/// system's setting cannot be read.
const DEFAULT_FIRST_OUTGOING_PORT: u16 = 32_768;

/// Chooses ports for those of the `nodes` that have none in `ports` yet, and adds them there.
///
/// The ports are below those that the system uses for outgoing connections. Otherwise a connection
/// could take the port of a node that is down. All chosen ports stay bound until this function
/// returns, so that no two nodes get the same one.
///
/// # Errors
///
/// [`LocalError::NoPort`] if no port is free, [`LocalError::NoRandomness`] if the system gives no
/// random numbers.
pub fn allocate_ports(
    ports: &mut BTreeMap<NodeName, NodePorts>,
    nodes: impl IntoIterator<Item = NodeName>,
) -> Result<(), LocalError> {
    let end_port =
        first_outgoing_port("/proc/sys/net/ipv4/ip_local_port_range").max(LOWEST_PORT + 1);
    let mut bytes = [0; 2];
    getrandom::fill(&mut bytes).map_err(LocalError::NoRandomness)?;
    let port_count = end_port - LOWEST_PORT;
    let start = u16::from_be_bytes(bytes) % port_count;
    // All ports of the range, each once, beginning at a random one.
    let mut candidates = (start..port_count).chain(0..start).map(|n| LOWEST_PORT + n);
    let mut bind_next_free = || -> Result<(TcpListener, u16), LocalError> {
        let bind = |port| Some((TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?, port));
        let no_port = || LocalError::NoPort(io::Error::from(io::ErrorKind::AddrInUse));
        candidates.find_map(bind).ok_or_else(no_port)
    };
    let mut listeners = Vec::new();
    for node in nodes {
        if ports.contains_key(&node) {
            continue;
        }
        let (peer, client) = (bind_next_free()?, bind_next_free()?);
        ports.insert(node, NodePorts { peer: peer.1, client: client.1 });
        listeners.extend([peer.0, client.0]);
    }
    Ok(())
}

/// The first port that the system may use for an outgoing connection. `range_file` is the path of
/// the file with the system's setting.
fn first_outgoing_port(range_file: &str) -> u16 {
    let text = std::fs::read_to_string(range_file).unwrap_or_default();
    let first = text.split_whitespace().next().and_then(|port| port.parse().ok());
    first.filter(|port| *port > LOWEST_PORT).unwrap_or(DEFAULT_FIRST_OUTGOING_PORT)
}

/// The first wanted node whose address does not belong to this machine, with that address.
///
/// An address is tested by binding a free port there; no connection is made.
pub fn first_remote_node(wanted: &Wanted) -> Option<(&NodeName, String)> {
    wanted.nodes.iter().find_map(|(name, node)| {
        let urls = std::iter::once(&node.peer_url).chain(&node.client_urls);
        let mut hosts: Vec<_> = urls.filter_map(|url| host_of(url)).collect();
        hosts.dedup();
        hosts.into_iter().find(|host| !is_local(host)).map(|host| (name, host.to_owned()))
    })
}

/// The wanted nodes whose addresses belong to this machine.
pub fn local_nodes(wanted: &Wanted) -> BTreeSet<NodeName> {
    let nodes = wanted.nodes.iter().filter(|(_, it)| host_of(&it.peer_url).is_some_and(is_local));
    nodes.map(|(name, _)| name.clone()).collect()
}

/// A member of some cluster already answers at the address of a wanted node.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "a member{} answers at {url} already{}",
    cluster.map(|it| format!(" of cluster {it}")).unwrap_or_default(),
    holder_text(holder.as_ref())
)]
pub struct ExistingMember {
    /// The peer URL at which the member answers.
    pub url: String,
    /// The cluster that the member belongs to; `None` if it requires TLS.
    pub cluster: Option<ClusterId>,
    /// The pid and the command of the process that listens at this URL, if they can be found out.
    pub holder: Option<(u32, String)>,
}

fn holder_text(holder: Option<&(u32, String)>) -> String {
    holder.map_or_else(String::new, |(pid, command)| format!(" (pid {pid}, {command})"))
}

/// Asks at every peer URL of the new cluster whether a member of an older cluster already answers
/// there. If so, no cluster may be founded at these addresses: as soon as that member stopped, its
/// clients would reach the new, empty cluster.
///
/// A member counts if its cluster has the same peer URLs and token, if `quorate up` has started it,
/// or if its process cannot be found. Any other etcd only uses a port that a new node needs. It
/// does not prevent the founding: that node reports that its address is in use, and the other
/// founding nodes wait for it.
pub async fn find_existing_member(wanted: &Wanted) -> Option<ExistingMember> {
    let calls = wanted.nodes.values().map(|node| async { ask_for_member(&node.peer_url).await });
    let answers: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
    if answers.is_empty() {
        return None;
    }
    let ids = wanted.nodes.values().map(|it| founding_member_id([&*it.peer_url], &wanted.token));
    let own_cluster = founding_cluster_id(ids);
    let node_processes = discover_processes();
    let members = answers.into_iter().map(|(url, cluster)| {
        let holder =
            listen_urls::socket_address(&url).ok().and_then(sockets::find_listening_process);
        ExistingMember { url, cluster, holder }
    });
    let found = members.into_iter().find(|it| {
        let is_node = |pid| node_processes.iter().any(|node| node.process.pid == pid);
        it.cluster == Some(own_cluster) || it.holder.as_ref().is_none_or(|holder| is_node(holder.0))
    })?;
    // If no process holds the port, the member may have ended since it answered, so it is asked
    // again.
    let still_answers = found.holder.is_some() || ask_for_member(&found.url).await.is_some();
    still_answers.then_some(found)
}

/// The URL under which a member answers at this address, and its cluster unless it requires TLS.
async fn ask_for_member(peer_url: &str) -> Option<(String, Option<ClusterId>)> {
    let [plain, encrypted] = [false, true].map(|uses_tls| with_scheme(peer_url, uses_tls));
    match peer::cluster_id(&plain, TimeLimit::Answer).await {
        Ok(cluster) => Some((plain, Some(cluster))),
        Err(ClientError::Unreachable { .. } | ClientError::Timeout { .. }) => None,
        Err(_) => {
            let settings =
                TlsSettings { server_trust: ServerTrust::Unverified, ..TlsSettings::default() };
            let (tls, url) = (Tls::load(settings).ok()?, encrypted.parse().ok()?);
            let handshake = timeout(super::PATIENT_TIMEOUT, tls.connect(&url, HttpVersions::Http1));
            // With TLS 1.2, the missing client certificate already fails the handshake.
            let speaks_tls =
                handshake.await.ok()?.err().is_none_or(|error| {
                    find_rejection(&error).is_some_and(|why| why != NO_TLS_REASON)
                });
            speaks_tls.then_some((encrypted, None))
        }
    }
}

/// Whether an address of this host belongs to this machine.
pub(crate) fn is_local(host: &str) -> bool {
    let addresses: Vec<IpAddr> = match host.trim_matches(['[', ']']).parse() {
        Ok(ip) => vec![ip],
        Err(_) => match (host, 0).to_socket_addrs() {
            Ok(found) => found.map(|a| a.ip()).collect(),
            Err(_) => return false,
        },
    };
    let can_bind = |ip: &IpAddr| match TcpListener::bind(SocketAddr::new(*ip, 0)) {
        Ok(_) => true,
        // Any other error, such as a kernel without IPv6, says nothing about the address.
        Err(e) => e.kind() != io::ErrorKind::AddrNotAvailable && is_assigned(*ip),
    };
    addresses.iter().any(|ip| can_bind(ip) && (!can_bind_any_address(*ip) || is_assigned(*ip)))
}

/// Whether the system lets programs bind addresses that it does not have. Hosts with keepalived are
/// often set up like that.
fn can_bind_any_address(ip: IpAddr) -> bool {
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    let setting = std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind"));
    setting.is_ok_and(|it| it.trim() != "0")
}

/// Whether a network interface of this machine has the address.
fn is_assigned(ip: IpAddr) -> bool {
    ip.is_loopback() || if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|it| it.ip() == ip))
}

/// The host in a URL, without the port. An IPv6 address keeps its brackets.
pub fn host_of(url: &str) -> Option<&str> {
    let authority = url.split_once("://")?.1.split('/').next()?;
    Some(authority.rsplit_once(':').map_or(authority, |(host, _)| host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_local_and_a_documentation_address_is_not() {
        assert!(is_local("127.0.2.210"));
        assert!(is_local("localhost"));
        assert!(is_local("[::1]") || !std::path::Path::new("/proc/net/if_inet6").exists());
        assert!(!is_local("192.0.2.1"));
    }

    #[test]
    fn a_node_keeps_its_ports_and_no_two_nodes_share_one() {
        let mut ports = BTreeMap::new();
        allocate_ports(&mut ports, ["a", "b"].map(NodeName::from)).unwrap();
        let before = ports.clone();
        allocate_ports(&mut ports, ["a", "b", "c"].map(NodeName::from)).unwrap();
        assert!(before.iter().all(|(name, p)| ports[name] == *p));
        let mut all: Vec<_> = ports.values().flat_map(|p| [p.peer, p.client]).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 6);
        assert!(
            all.iter().all(|port| (LOWEST_PORT..DEFAULT_FIRST_OUTGOING_PORT).contains(port)),
            "{all:?}"
        );
    }
}
