//! Simulated connections between members, with delays, bandwidths, partitions and interruptions.
//!
//! They behave like TCP: the bytes of one direction arrive in order or not at all. The bytes of
//! each write arrive after a random delay. They wait while the direction between the two members is
//! blocked, and are lost if the connection breaks. Bytes on different connections can overtake each
//! other. So if a message is sent again on a new connection, the first copy can still arrive after
//! the second one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use hyper::Uri;
use quorate_io::clock::{Clock, Moment};
use quorate_io::sockets::AddressInUse;
use quorate_io::tls::{Tls, split_url};
use quorate_types::MemberId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::{SimulationRun, with_run};

/// The maximum number of bytes in flight in one direction of a connection.
const MAX_IN_FLIGHT_BYTES: usize = 256 << 10;
/// On a link with a limited bandwidth, bytes arrive in this many packets a second.
const PACKETS_PER_SECOND: usize = 20;

#[derive(Debug)]
pub(super) struct SimulatedNetwork {
    listening_ports: BTreeMap<u16, ListeningPort>,
    /// Both directions of all connections, by ID.
    pipes: BTreeMap<u64, Pipe>,
    last_id: u64,
    /// The blocked directions, as sender and receiver.
    blocked: BTreeSet<(MemberId, MemberId)>,
    /// The pairs in which a firewall drops all connections that the first member opens to the second.
    firewalled: BTreeSet<(MemberId, MemberId)>,
    /// The delay that slow links add to `latency`, by sender and receiver.
    link_delays: BTreeMap<(MemberId, MemberId), Duration>,
    /// The bytes a second of the links that have a limit, by sender and receiver.
    bandwidths: BTreeMap<(MemberId, MemberId), usize>,
    /// The shortest and the longest delay of a write.
    latency: Range<Duration>,
    /// How often [`disconnect`] was called for each member. A member can be restarted with the same
    /// ID, and an attempt to connect that began before must then fail.
    disconnect_counts: BTreeMap<MemberId, u64>,
}

impl Default for SimulatedNetwork {
    fn default() -> SimulatedNetwork {
        let latency = Duration::from_micros(50)..Duration::from_millis(2);
        let (listening_ports, pipes, blocked) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        SimulatedNetwork {
            listening_ports,
            pipes,
            last_id: 0,
            blocked,
            firewalled: BTreeSet::new(),
            link_delays: BTreeMap::new(),
            bandwidths: BTreeMap::new(),
            latency,
            disconnect_counts: BTreeMap::new(),
        }
    }
}

/// A port on which a member listens.
#[derive(Debug)]
struct ListeningPort {
    member: MemberId,
    listener_id: u64,
    pending_connections: VecDeque<Stream>,
    waker: Option<Waker>,
}

/// One direction of a connection.
#[derive(Debug)]
struct Pipe {
    from: MemberId,
    to: MemberId,
    /// The member that opened the connection, and the one that accepted it.
    opened: (MemberId, MemberId),
    /// The arrival time and the bytes of each write that was not read completely.
    in_flight: VecDeque<(Moment, Vec<u8>)>,
    in_flight_bytes: usize,
    /// The arrival time of the last write. No later write arrives before it.
    last_arrival: Moment,
    state: PipeState,
    waiting_reader: Option<Waker>,
    waiting_writer: Option<Waker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PipeState {
    Open,
    /// The writer has closed the connection. Bytes in flight still arrive.
    Closed,
    /// The connection was reset. Bytes in flight are lost, and both ends get errors.
    Broken,
    /// The writer's machine has failed. The reader gets no error and waits for ever.
    WriterLost,
    /// The reader's machine has failed. Writes still succeed, but their bytes are lost.
    ReaderLost,
}

/// The address on which a member will listen.
#[derive(Clone, Copy, Debug)]
pub struct BoundPort {
    /// The member.
    pub member: MemberId,
    /// The port number. All members have the same IP address.
    pub port: u16,
}

/// Takes only the port number of a real socket. The result belongs to no member, so its member ID
/// is 0.
impl From<tokio::net::TcpSocket> for BoundPort {
    fn from(socket: tokio::net::TcpSocket) -> BoundPort {
        let port = socket.local_addr().map_or(0, |it| it.port());
        BoundPort { member: MemberId(0), port }
    }
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The ID of the [`Pipe`] from which this end reads.
    incoming: u64,
    /// The ID of the [`Pipe`] to which this end writes.
    outgoing: u64,
    sleep: Option<Pin<Box<Sleep>>>,
}

/// Accepts connections.
#[derive(Debug)]
pub struct Listener {
    port: u16,
    listener_id: u64,
}

/// Blocks or unblocks one direction between two members.
pub fn set_blocked(from: MemberId, to: MemberId, is_blocked: bool) {
    with_run(|run| {
        let network = &mut run.network;
        if is_blocked {
            network.blocked.insert((from, to));
        } else {
            network.blocked.remove(&(from, to));
        }
        let affected_pipes = network.pipes.values_mut().filter(|it| (it.from, it.to) == (from, to));
        affected_pipes.for_each(Pipe::wake);
    });
}

/// Blocks or unblocks both directions of the connections that `from` opens to `to`, including the
/// existing ones. Those that `to` opens are not affected.
pub fn set_firewalled(from: MemberId, to: MemberId, is_firewalled: bool) {
    with_run(|run| {
        let network = &mut run.network;
        if is_firewalled {
            network.firewalled.insert((from, to));
        } else {
            network.firewalled.remove(&(from, to));
        }
        network.pipes.values_mut().filter(|it| it.opened == (from, to)).for_each(Pipe::wake);
    });
}

/// Sets how much longer a round trip between two members takes than [`set_latency`] says.
pub fn set_round_trip(one: MemberId, other: MemberId, time: Duration) {
    let delays = [((one, other), time / 2), ((other, one), time / 2)];
    with_run(|run| run.network.link_delays.extend(delays));
}

/// Limits one direction between two members to this many bytes a second, or ends the limit.
pub fn set_bandwidth(from: MemberId, to: MemberId, bytes: Option<usize>) {
    with_run(|run| match bytes {
        Some(bytes) => run.network.bandwidths.insert((from, to), bytes),
        None => run.network.bandwidths.remove(&(from, to)),
    });
}

/// Breaks every connection between two members. Bytes in flight are lost.
pub fn break_connections(one: MemberId, other: MemberId) {
    with_run(|run| {
        for pipe in run.network.pipes.values_mut() {
            if (pipe.from, pipe.to) == (one, other) || (pipe.from, pipe.to) == (other, one) {
                pipe.end(PipeState::Broken);
            }
        }
    });
}

/// Sets the shortest and the longest delay of a write; each takes a random time in between.
pub fn set_latency(time: Range<Duration>) {
    with_run(|run| run.network.latency = time);
}

/// Ends all connections and listeners of a member. With `is_silent`, the other members notice
/// nothing, as if its machine had failed; otherwise they get errors, as if its process had been
/// killed.
pub fn disconnect(member: MemberId, is_silent: bool) {
    with_run(|run| {
        let network = &mut run.network;
        *network.disconnect_counts.entry(member).or_default() += 1;
        network.listening_ports.retain(|_, it| it.member != member);
        for pipe in network.pipes.values_mut() {
            let state = match is_silent {
                _ if pipe.from != member && pipe.to != member => continue,
                false => PipeState::Broken,
                true if pipe.from == member => PipeState::WriterLost,
                true => PipeState::ReaderLost,
            };
            pipe.end(state);
        }
    });
}

pub(crate) async fn connect(from: MemberId, url: &Uri, _: &Tls) -> io::Result<Stream> {
    let (host, port, _) = split_url(url).ok_or(ErrorKind::InvalidInput)?;
    let _ = host; // all members have the same address
    let (latency, count_before) = with_run(|run| {
        let latency = run.network.latency.clone();
        let to = run.network.listening_ports.get(&port).map_or(from, |it| it.member);
        // The handshakes of TCP and TLS take a round trip each.
        let handshakes = 4 * run.network.link_delay(from, to);
        (run.random_duration(&latency) + handshakes, run.network.disconnect_count(from))
    });
    tokio::time::sleep(latency).await;
    loop {
        let connected = with_run(|run| run.network.connect(from, count_before, port));
        if let Some(connected) = connected {
            return connected;
        }
        // While the direction is blocked, the other member does not answer. The caller's timeout
        // ends this loop.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[allow(clippy::unnecessary_wraps, reason = "the same signature as in `system.rs`")]
pub(crate) fn listen(ports: Vec<BoundPort>) -> Result<Vec<Listener>, AddressInUse> {
    let listen = |BoundPort { member, port }: BoundPort| {
        with_run(|run| {
            let network = &mut run.network;
            network.last_id += 1;
            let listener_id = network.last_id;
            network.listening_ports.insert(
                port,
                ListeningPort {
                    member,
                    listener_id,
                    pending_connections: VecDeque::new(),
                    waker: None,
                },
            );
            Listener { port, listener_id }
        })
    };
    Ok(ports.into_iter().map(listen).collect())
}

impl SimulatedNetwork {
    fn disconnect_count(&self, member: MemberId) -> u64 {
        self.disconnect_counts.get(&member).copied().unwrap_or_default()
    }

    fn link_delay(&self, from: MemberId, to: MemberId) -> Duration {
        self.link_delays.get(&(from, to)).copied().unwrap_or_default()
    }

    /// The bytes a second that a pipe gets. The busy connections of a link have equal shares.
    fn bandwidth(&self, id: u64) -> Option<usize> {
        let link = self.pipes.get(&id).map(|it| (it.from, it.to))?;
        let total = self.bandwidths.get(&link)?;
        let others =
            self.pipes.iter().filter(|(other, it)| **other != id && (it.from, it.to) == link);
        let busy = others.filter(|(_, it)| it.in_flight_bytes > total / PACKETS_PER_SECOND);
        Some(total.div_ceil(1 + busy.count()))
    }

    /// Connects to a port; `None` if there is no answer because a direction is blocked.
    fn connect(
        &mut self,
        from: MemberId,
        disconnect_count: u64,
        port: u16,
    ) -> Option<io::Result<Stream>> {
        if self.disconnect_count(from) != disconnect_count {
            return Some(Err(ErrorKind::NotConnected.into()));
        }
        let Some(listening_port) = self.listening_ports.get(&port) else {
            return Some(Err(ErrorKind::ConnectionRefused.into()));
        };
        let to = listening_port.member;
        let opened = (from, to);
        if self.firewalled.contains(&opened)
            || self.blocked.contains(&opened)
            || self.blocked.contains(&(to, from))
        {
            return None;
        }
        let mut pipe = |from, to| {
            self.last_id += 1;
            let (in_flight, last_arrival) = (VecDeque::new(), Clock.monotonic());
            let (waiting_reader, waiting_writer) = (None, None);
            let pipe = Pipe {
                from,
                to,
                opened,
                in_flight,
                in_flight_bytes: 0,
                last_arrival,
                state: PipeState::Open,
                waiting_reader,
                waiting_writer,
            };
            self.pipes.insert(self.last_id, pipe);
            self.last_id
        };
        let (outgoing, incoming) = (pipe(from, to), pipe(to, from));
        let listening_port = self.listening_ports.get_mut(&port)?;
        listening_port.pending_connections.push_back(Stream {
            incoming: outgoing,
            outgoing: incoming,
            sleep: None,
        });
        if let Some(waker) = listening_port.waker.take() {
            waker.wake();
        }
        Some(Ok(Stream { incoming, outgoing, sleep: None }))
    }
}

impl Pipe {
    fn wake(&mut self) {
        self.waiting_reader
            .take()
            .into_iter()
            .chain(self.waiting_writer.take())
            .for_each(Waker::wake);
    }

    fn end(&mut self, state: PipeState) {
        if !matches!(self.state, PipeState::Open | PipeState::Closed) {
            return;
        }
        self.state = state;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.wake();
    }
}

impl SimulationRun {
    fn pipe(&mut self, id: u64) -> io::Result<&mut Pipe> {
        self.network.pipes.get_mut(&id).ok_or_else(|| ErrorKind::ConnectionReset.into())
    }

    /// Reads what has arrived. Returns `None` if something was read or the connection was closed,
    /// and the arrival time of the next bytes if they are still in flight.
    fn read(
        &mut self,
        id: u64,
        waker: &Waker,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<Option<Moment>>> {
        let reset = || Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        let Some(pipe) = self.network.pipes.get_mut(&id) else { return reset() };
        pipe.waiting_reader = Some(waker.clone());
        match pipe.state {
            PipeState::Broken | PipeState::ReaderLost => return reset(),
            PipeState::WriterLost => return Poll::Pending,
            PipeState::Open | PipeState::Closed => {}
        }
        if self.network.blocked.contains(&(pipe.from, pipe.to))
            || self.network.firewalled.contains(&pipe.opened)
        {
            return Poll::Pending;
        }
        let Some((at, bytes)) = pipe.in_flight.front_mut() else {
            return if pipe.state == PipeState::Closed {
                Poll::Ready(Ok(None))
            } else {
                Poll::Pending
            };
        };
        if *at > Clock.monotonic() {
            return Poll::Ready(Ok(Some(*at)));
        }
        let count = bytes.len().min(into.remaining());
        into.put_slice(&bytes[..count]);
        bytes.drain(..count);
        pipe.in_flight_bytes -= count;
        if bytes.is_empty() {
            pipe.in_flight.pop_front();
        }
        pipe.waiting_writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(None))
    }

    fn write(&mut self, id: u64, waker: &Waker, mut bytes: &[u8]) -> Poll<io::Result<usize>> {
        let latency = self.network.latency.clone();
        let link_delay =
            self.network.pipes.get(&id).map(|it| self.network.link_delay(it.from, it.to));
        let delay = self.random_duration(&latency) + link_delay.unwrap_or_default();
        let bandwidth = self.network.bandwidth(id);
        let pipe = match self.pipe(id) {
            Ok(pipe) => pipe,
            Err(error) => return Poll::Ready(Err(error)),
        };
        match pipe.state {
            PipeState::Broken | PipeState::WriterLost | PipeState::Closed => {
                return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
            }
            PipeState::ReaderLost => return Poll::Ready(Ok(bytes.len())),
            PipeState::Open if pipe.in_flight_bytes >= MAX_IN_FLIGHT_BYTES => {
                pipe.waiting_writer = Some(waker.clone());
                return Poll::Pending;
            }
            PipeState::Open => {}
        }
        pipe.last_arrival = pipe.last_arrival.max(Clock.monotonic().plus(delay));
        if let Some(bandwidth) = bandwidth {
            bytes = &bytes[..bytes.len().min(bandwidth.div_ceil(PACKETS_PER_SECOND))];
            let micros = bytes.len() * 1_000_000 / bandwidth;
            pipe.last_arrival = pipe.last_arrival.plus(Duration::from_micros(micros as u64));
        }
        pipe.in_flight_bytes += bytes.len();
        pipe.in_flight.push_back((pipe.last_arrival, bytes.to_vec()));
        pipe.waiting_reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(bytes.len()))
    }
}

impl Listener {
    pub(crate) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let stream = std::future::poll_fn(|context| {
            with_run(|run| {
                let listening_port = run.network.listening_ports.get_mut(&self.port);
                // After [`disconnect`], no connection arrives any more.
                let Some(listening_port) =
                    listening_port.filter(|it| it.listener_id == self.listener_id)
                else {
                    return Poll::Pending;
                };
                listening_port.waker = Some(context.waker().clone());
                listening_port.pending_connections.pop_front().map_or(Poll::Pending, Poll::Ready)
            })
        });
        Ok((stream.await, SocketAddr::from(([127, 0, 0, 1], self.port))))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        with_run(|run| {
            run.network.listening_ports.retain(|_, it| it.listener_id != self.listener_id);
        });
    }
}

pub(crate) type Socket = Stream;

/// TLS is not simulated, because its random numbers do not follow from the seed.
pub(crate) fn accept(socket: Socket, _: Option<&Tls>) -> std::future::Ready<io::Result<Stream>> {
    std::future::ready(Ok(socket))
}

impl Stream {
    pub(crate) fn split(&mut self) -> (ReadHalf<'_>, WriteHalf) {
        (ReadHalf { id: self.incoming, sleep: &mut self.sleep }, WriteHalf(self.outgoing))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // When the thread ends, the thread-local `RUN` may have been destroyed before this
        // connection.
        let _ = super::RUN.try_with(|run| {
            let Ok(mut run) = run.try_borrow_mut() else { return };
            if let Ok(pipe) = run.pipe(self.outgoing) {
                if pipe.state == PipeState::Open {
                    pipe.state = PipeState::Closed;
                }
                pipe.wake();
            }
            if let Ok(pipe) = run.pipe(self.incoming) {
                pipe.end(PipeState::Broken);
            }
        });
    }
}

pub(crate) struct ReadHalf<'a> {
    id: u64,
    sleep: &'a mut Option<Pin<Box<Sleep>>>,
}

pub(crate) struct WriteHalf(u64);

fn poll_read(
    id: u64,
    sleep: &mut Option<Pin<Box<Sleep>>>,
    context: &mut Context<'_>,
    into: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    loop {
        let arrival = ready!(with_run(|run| run.read(id, context.waker(), into)))?;
        let Some(arrival) = arrival else { return Poll::Ready(Ok(())) };
        let wait = arrival.since(Clock.monotonic());
        ready!(sleep.insert(Box::pin(tokio::time::sleep(wait))).as_mut().poll(context));
    }
}

impl AsyncRead for ReadHalf<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let it = self.get_mut();
        poll_read(it.id, it.sleep, context, into)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let it = self.get_mut();
        poll_read(it.incoming, &mut it.sleep, context, into)
    }
}

fn close(id: u64) -> Poll<io::Result<()>> {
    with_run(|run| {
        if let Ok(pipe) = run.pipe(id)
            && pipe.state == PipeState::Open
        {
            pipe.state = PipeState::Closed;
            pipe.wake();
        }
    });
    Poll::Ready(Ok(()))
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_run(|run| run.write(self.outgoing, context.waker(), bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        close(self.outgoing)
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_run(|run| run.write(self.0, context.waker(), bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        close(self.0)
    }
}
