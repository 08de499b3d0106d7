//! Describes where a running etcd listens in the fields of a spec, which hold for all hosts.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use quorate_cluster::render::NodeConfig;
use quorate_cluster::spec::{HostsSpec, NODE_ADDRESS};
use quorate_cluster::tls::{TlsMode, with_scheme};
use quorate_node::listen_urls::{HTTP_URLS_SETTING, METRICS_URLS_SETTING, extra_urls, is_https};

/// A socket that serves either TLS or plain text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Listener {
    socket: SocketAddr,
    has_tls: bool,
}

impl Listener {
    fn parse(url: &str) -> Option<Listener> {
        let (host, port) = split_url(url)?;
        Some(Listener { socket: SocketAddr::new(parse_ip(host)?, port), has_tls: is_https(url) })
    }

    fn is_on_every_host(self) -> bool {
        self.socket.ip().is_loopback() || self.socket.ip().is_unspecified()
    }

    fn covers(self, other: Listener) -> bool {
        (self.has_tls, self.socket.port()) == (other.has_tls, other.socket.port())
            && (self.socket.ip().is_unspecified() || self.socket.ip() == other.socket.ip())
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_scheme(&self.socket.to_string(), self.has_tls))
    }
}

/// Fills in the listeners of an etcd that advertises these `ports` at `address`.
pub(super) fn describe(
    config: &NodeConfig,
    mode: TlsMode,
    address: &str,
    ports: &[u16],
) -> HostsSpec {
    let parse = |urls: &[String]| {
        urls.iter().filter_map(|url| Listener::parse(url)).collect::<BTreeSet<_>>()
    };
    let is_advertised = |listener: &Listener| {
        ports.contains(&listener.socket.port())
            && (mode == TlsMode::Preferred || listener.has_tls == (mode == TlsMode::Required))
    };
    let (advertised, mut extra): (Vec<_>, Vec<_>) =
        parse(&config.listen_client_urls).into_iter().partition(is_advertised);
    extra.extend(parse(&extra_urls(config, HTTP_URLS_SETTING)));

    // A node with a host name listens on all addresses, which must not widen an access without TLS.
    let would_widen = mode == TlsMode::Required && parse_ip(address).is_none();
    extra.retain(|listener| !would_widen || listener.has_tls || listener.is_on_every_host());

    let further = advertised
        .iter()
        .filter(|listener| listener.is_on_every_host())
        .map(|listener| listener.socket.ip());
    let to_url = |listener: Listener| {
        if listener.is_on_every_host() {
            return Some(listener.to_string());
        }
        let is_own = parse_ip(address).is_none_or(|ip| ip == listener.socket.ip());
        is_own.then(|| {
            with_scheme(&format!("{NODE_ADDRESS}:{}", listener.socket.port()), listener.has_tls)
        })
    };
    HostsSpec {
        client_listen_address: further
            .min_by_key(|ip| !ip.is_unspecified())
            .map(|ip| ip.to_string()),
        extra_client_urls: extra.into_iter().filter_map(to_url).collect(),
        metrics_urls: parse(&extra_urls(config, METRICS_URLS_SETTING))
            .into_iter()
            .filter_map(to_url)
            .collect(),
        ..HostsSpec::default()
    }
}

/// One sentence for each listener that a restart with the `new` configuration closes, or opens to others.
pub(super) fn describe_changes(old: &NodeConfig, new: &NodeConfig) -> Vec<String> {
    let node = &new.name;
    let [old, new] = [old, new].map(|config| {
        [
            config.listen_client_urls.clone(),
            extra_urls(config, HTTP_URLS_SETTING),
            extra_urls(config, METRICS_URLS_SETTING),
        ]
        .concat()
    });

    let is_among = |url: &str, urls: &[String]| {
        Listener::parse(url).is_some_and(|one| {
            urls.iter().filter_map(|url| Listener::parse(url)).any(|listener| listener.covers(one))
        })
    };

    let closed = old.iter().filter(|url| !is_among(url, &new));
    let opened = new.iter().filter(|url| !is_among(url, &old));
    let closed = closed.map(|url| format!("clients will no longer reach {node} at {url}"));
    closed.chain(opened.map(|url| format!("{node} will also listen at {url}"))).collect()
}

/// The host and the port of a URL for TCP.
pub(super) fn split_url(url: &str) -> Option<(&str, u16)> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let (host, port) = rest.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

pub(super) fn parse_ip(host: &str) -> Option<IpAddr> {
    if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}
