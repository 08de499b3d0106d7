//! Reads the initial cluster from DNS SRV records.
//!
//! Source: `GetCluster` in etcd's client/pkg/srv. etcd leaves out hosts that have no address yet,
//! and the records of a failed query. Nodes can then create clusters with different members, so
//! here such hosts stay in the list, and a failed query is repeated.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, Record};
use quorate_cluster::ExitKind;
use quorate_cluster::render::{InitialState, NodeConfig};

use super::{Failure, InitialCluster, MAX_MEMBERS};
use crate::refusal::refusal;

/// The variable with the DNS server to ask for SRV records, instead of the system's.
const SERVER_VARIABLE: &str = "QUORATE_DNS_SERVER";

/// Looks up the records with these names. Other members are named `HOST:PORT` until they publish
/// their own names.
pub(super) async fn find_members(
    names: &[(&'static str, Name)],
    config: &NodeConfig,
) -> Result<InitialCluster, Failure> {
    // Each attempt has a new resolver, which has not cached that the records are missing.
    let resolver = new_resolver()?;
    let advertised = &config.initial_advertise_peer_urls;
    let mut urls = BTreeMap::new();
    for (scheme, name) in names {
        let is_own_scheme = advertised.iter().any(|it| it.starts_with(&format!("{scheme}:")));
        for target in look_up_targets(&resolver, name).await? {
            // A port that is listed for both schemes is one member.
            if is_own_scheme || !urls.contains_key(&target) {
                urls.insert(target.clone(), format!("{scheme}://{target}"));
            }
        }
    }
    if urls.is_empty() {
        let names: Vec<_> = names.iter().map(|(_, name)| name.to_ascii()).collect();
        return Err(Failure::Retry(format!("DNS has no SRV record {}", names.join(" or "))));
    }
    if urls.len() > MAX_MEMBERS {
        let what = format!("discovery-srv: more than {MAX_MEMBERS} SRV records; list only members");
        return Err(Failure::bad_config(what));
    }
    let mut members: InitialCluster = urls.into_iter().collect();
    // A joining node is found in the member list, and needs the records only to reach its peers.
    if config.initial_cluster_state == InitialState::New {
        let own = find_own_position(&members, advertised).await?;
        members[own].0.clone_from(&config.name);
    }
    Ok(members)
}

fn new_resolver() -> Result<TokioResolver, Failure> {
    let unusable = |error| Failure::Retry(format!("the DNS settings cannot be used: {error}"));
    let Some(given) = std::env::var(SERVER_VARIABLE).ok().filter(|it| !it.is_empty()) else {
        return TokioResolver::builder_tokio().map_err(unusable)?.build().map_err(unusable);
    };
    let address: SocketAddr = given.parse().map_err(|_| {
        Failure::bad_config(format!("{SERVER_VARIABLE}={given}: write IP:PORT, as 192.0.2.1:53"))
    })?;
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    let config = ResolverConfig::from_name_servers(vec![server]);
    let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    builder.build().map_err(unusable)
}

/// The `HOST:PORT` of each SRV record with this name.
async fn look_up_targets(resolver: &TokioResolver, name: &Name) -> Result<Vec<String>, Failure> {
    let target = |record: &Record| match &record.data {
        // The target "." means that the service is not offered (RFC 2782).
        RData::SRV(it) if !it.target.is_root() => {
            let host = it.target.to_lowercase().to_ascii();
            Some(format!("{}:{}", host.trim_end_matches('.'), it.port))
        }
        _ => None,
    };
    match resolver.srv_lookup(name.clone()).await {
        Ok(lookup) => Ok(lookup.answers().iter().filter_map(target).collect()),
        // A forwarder without an upstream server refuses the names that it does not have.
        Err(NetError::Dns(
            DnsError::NoRecordsFound(_) | DnsError::ResponseCode(ResponseCode::Refused),
        )) => Ok(Vec::new()),
        Err(error) => Err(Failure::Retry(format!("the query for {name} failed: {error}"))),
    }
}

/// Finds the member that has an advertised URL of this node, or else the same address as one.
async fn find_own_position(
    members: &[(String, String)],
    advertised: &[String],
) -> Result<usize, Failure> {
    let urls: Vec<_> = members.iter().map(|(_, url)| url.as_str()).collect();
    let is_advertised = |url: &&str| advertised.iter().any(|it| it.eq_ignore_ascii_case(url));
    if let Some(position) = urls.iter().position(is_advertised) {
        return Ok(position);
    }
    let own = join_all(advertised.iter().map(|url| resolve(url))).await.concat();
    let listed = join_all(urls.iter().map(|url| resolve(url))).await;
    listed.iter().position(|it| it.iter().any(|address| own.contains(address))).ok_or_else(|| {
        let what = format!(
            "cannot find local etcd member in SRV records: they list {}, and this node advertises {}",
            urls.join(", "),
            advertised.join(", ")
        );
        if own.is_empty() || listed.iter().any(Vec::is_empty) {
            return Failure::Retry(format!("{what}; not all of these hosts have an address"));
        }
        let what = format!("{what}; add a record, or correct initial-advertise-peer-urls");
        Failure::Refuse(refusal(ExitKind::NameNotInCluster, what))
    })
}

/// The scheme of a URL with each address of its host; empty if the host cannot be resolved.
async fn resolve(url: &str) -> Vec<(&str, SocketAddr)> {
    let Some((scheme, authority)) = url.split_once("://") else { return Vec::new() };
    let addresses = tokio::net::lookup_host(authority).await.into_iter().flatten();
    addresses.map(|it| (scheme, it)).collect()
}
