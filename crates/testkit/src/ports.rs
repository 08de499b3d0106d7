//! Ports that no other test takes, in this process or in another.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

/// Above the fixed ports of the samples, and below those that `quorate up` chooses by itself and
/// those of outgoing connections. Any of these could take a port between its claim and its use.
const PORTS: Range<u16> = 4096..10_240;

/// How many of its latest ports a process keeps claimed. Each claim takes a file descriptor.
const MAX_CLAIMS: usize = 128;

/// A port on which nobody listens at this host, and which no other test gets for any host.
///
/// The claim is an abstract Unix socket. Like the port, it belongs to the network namespace, and the
/// kernel frees it however the process ends.
pub fn free_port(host: &str) -> u16 {
    static CLAIMS: Mutex<VecDeque<(u16, UnixDatagram)>> = Mutex::new(VecDeque::new());
    let mut claims = CLAIMS.lock().unwrap();
    // Processes begin far apart, so that a port is seldom used again at once.
    let offset = u16::try_from(std::process::id() as usize * 61 % PORTS.len()).unwrap();
    let first = claims.back().map_or(PORTS.start + offset, |(port, _)| port + 1);
    let claim = |port: u16| {
        let name = SocketAddr::from_abstract_name(format!("quorate-test-port-{port}")).ok()?;
        let socket = UnixDatagram::bind_addr(&name).ok()?;
        TcpListener::bind((host, port)).is_ok().then_some((port, socket))
    };
    let (port, socket) =
        (first..PORTS.end).chain(PORTS.start..first).find_map(claim).expect("a free port");
    if claims.len() == MAX_CLAIMS {
        claims.pop_front();
    }
    claims.push_back((port, socket));
    port
}
