//! Checks that this host reaches the others, and that their clocks agree with its own.
//!
//! Nothing here is an error, because hosts may be set up in any order, and some may still be off.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::header::DATE;
use quorate_agent::finding::Finding;
use quorate_agent::network::host_of;
use quorate_agent::port::AGENT_PORT;
use quorate_client::peer;
use quorate_cluster::time::parse_time;
use quorate_cluster::{NodeName, WantedNode};
use quorate_io::clock::Clock;
use tokio::net::TcpStream;

use super::Installation;

/// How long a host may take to answer. It covers one lost SYN, which Linux repeats after 1 s.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The largest difference between two clocks without a warning. A `Date` header has whole seconds,
/// so a much smaller one could not be told from rounding.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 2_000;

/// Checks all other hosts at the same time, and returns at most one finding for each.
pub(super) async fn check(installation: &Installation) -> Vec<Finding> {
    let nodes = installation.wanted.nodes.iter();
    let others = nodes.filter(|(name, _)| !installation.own_nodes.contains(name));
    let findings = join_all(others.map(|(name, node)| check_host(name, node))).await;
    findings.into_iter().flatten().collect()
}

async fn check_host(name: &NodeName, node: &WantedNode) -> Option<Finding> {
    let host = host_of(&node.peer_url)?;
    let port_of = |url: &String| url.rsplit_once(':')?.1.parse::<u16>().ok();
    let ports = [AGENT_PORT, port_of(node.client_urls.first()?)?, port_of(&node.peer_url)?];

    let results = join_all(ports.map(|port| reach_port(host, port))).await;
    let failures = ports
        .iter()
        .zip(results)
        .filter_map(|(port, result)| Some((port.to_string(), result.err()?)));
    let (blocked_ports, reasons): (Vec<_>, Vec<_>) = failures.unzip();
    if let Some(reason) = reasons.first() {
        return Some(Finding::Warning(format!(
            "{name} ({host}) cannot be reached on TCP port {}: {reason}; if that host is on, check \
             its address and the firewalls",
            blocked_ports.join(", ")
        )));
    }

    let asked_at = Clock.now();
    let Ok(page) = peer::http_get(&format!("http://{host}:{AGENT_PORT}/host"), TIMEOUT).await
    else {
        return Some(Finding::Note(format!("{name} ({host}) is reachable, and has no agent yet")));
    };
    // An agent that requires TLS refuses this request, but its refusal has the date too.
    let their_time = parse_time(page.headers.get(DATE)?.to_str().ok()?)?;
    // The page was made at some moment during the request, so only the time outside of it counts.
    let (difference_ms, direction) =
        (their_time.since(Clock.now()), "ahead of").max((asked_at.since(their_time), "behind"));
    (difference_ms > MAX_CLOCK_DIFFERENCE_MS).then(|| {
        Finding::Warning(format!(
            "the clock of {name} ({host}) is {} s {direction} this host's, so their logs will be \
             hard to compare, and new certificates may be refused; run `timedatectl set-ntp true` on both",
            difference_ms / 1_000
        ))
    })
}

/// Returns why packets do not get to this port. A refused connection shows that they do, and only
/// means that nothing listens there yet.
async fn reach_port(host: &str, port: u16) -> Result<(), String> {
    match tokio::time::timeout(TIMEOUT, TcpStream::connect(format!("{host}:{port}"))).await {
        Ok(Err(error)) if error.kind() != ErrorKind::ConnectionRefused => Err(error.to_string()),
        Ok(_) => Ok(()),
        Err(_) => Err("no answer".to_owned()),
    }
}
