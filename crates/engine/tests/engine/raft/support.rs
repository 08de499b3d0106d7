//! Members that can be started, killed and started again, and what is asked of them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::api_error::{ApiError, GrpcCode};
use quorate_engine::apply::{Operation, OperationResponse, State};
use quorate_engine::log::MemberIds;
use quorate_engine::mvcc::{RecordList, RecordRef};
use quorate_engine::raft::{
    ChangeListener, FoundingMember, RaftConfig, RaftExit, RaftNode, RaftOptions, StartError, start,
};
use quorate_engine::replica::{RaftStatus, Replica};
use quorate_io::clock::{Clock, Moment};
use quorate_io::proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_io::sockets;
use quorate_testkit::ports;
use quorate_types::{ClusterId, Incarnation, MemberId, founding_cluster_id, founding_member_id};
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Long enough for anything that is to happen.
pub const LONG: Duration = Duration::from_secs(60);

/// Timings that make a test short, and yet elections rare that nobody wants: on a busy machine a
/// member may not have its turn for a good part of a second.
pub fn options() -> RaftOptions {
    RaftOptions {
        heartbeat_interval: Duration::from_millis(50),
        election_timeout: Duration::from_secs(2),
        ..RaftOptions::default()
    }
}

/// Timings with which nobody is elected because a machine is busy: for what holds under one leader.
pub fn calm() -> RaftOptions {
    RaftOptions { election_timeout: Duration::from_secs(10), ..options() }
}

/// Writes down what it hears.
#[derive(Default)]
pub struct Heard(pub Mutex<Vec<(Bytes, i64)>>);

impl ChangeListener for Heard {
    fn on_applied(&self, changes: &RecordList, revision: i64) {
        assert!(changes.iter().all(|it| it.revision.main <= revision));
        let key = |it: RecordRef<'_>| (it.key.to_vec().into(), it.revision.main);
        self.0.lock().extend(changes.iter().map(key));
    }

    fn on_replaced(&self) {}
}

/// What a member keeps while it is down.
#[derive(Clone, Debug)]
pub struct Seat {
    pub name: String,
    pub ids: MemberIds,
    pub port: u16,
    pub dir: PathBuf,
    pub founders: Option<Vec<FoundingMember>>,
    /// Whom it may ask.
    pub peers: Vec<String>,
    pub options: RaftOptions,
}

impl Seat {
    pub fn url(&self) -> String {
        url(self.port)
    }

    pub fn start(&self) -> Member {
        self.try_start().expect("it starts")
    }

    pub fn config(self, ports: Vec<TcpSocket>, watchers: Arc<dyn ChangeListener>) -> RaftConfig {
        RaftConfig {
            tls_ports: Vec::new(),
            tls: quorate_io::tls::Tls::default(),
            ids: self.ids,
            is_first_start: !self.dir.join("log").exists(),
            dir: self.dir,
            founders: self.founders,
            initial_peer_urls: self.peers,
            ports,
            client_urls: vec![format!("http://{}:1", self.name)],
            name: self.name,
            options: self.options,
            change_listener: watchers,
        }
    }

    /// Starts it on a thread and a runtime of its own, as its process would.
    pub fn try_start(&self) -> Result<Member, StartError> {
        let seat = self.clone();
        let heard = Arc::new(Heard::default());
        let watchers = Arc::clone(&heard) as Arc<dyn ChangeListener>;
        let (tell, told) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.unwrap();
            runtime.block_on(async {
                let ports = vec![bind_when_free(seat.port).await];
                let node = start(seat.config(ports, watchers)).await;
                let is_up = node.is_ok();
                tell.send(node.map(|node| (node, Handle::current()))).unwrap();
                if is_up {
                    let _ = stopped.await;
                }
            });
        });
        let (node, runtime) = told.recv().unwrap()?;
        Ok(Member {
            seat: self.clone(),
            node,
            runtime,
            heard,
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

/// Binds a member's port. A child process of another test has a copy of the former listener until
/// it has started its program, so the port may be taken for a moment after a kill.
async fn bind_when_free(port: u16) -> TcpSocket {
    let begun = now();
    loop {
        match sockets::bind((std::net::Ipv4Addr::LOCALHOST, port).into()) {
            Ok(socket) => return socket,
            Err(error) => assert!(now().since(begun) < Duration::from_secs(5), "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A member that runs.
pub struct Member {
    pub seat: Seat,
    pub node: RaftNode,
    pub heard: Arc<Heard>,
    runtime: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Member {
    pub fn id(&self) -> MemberId {
        self.seat.ids.member
    }

    /// Does something on the member's own runtime.
    pub async fn on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: impl FnOnce(RaftNode) -> F + Send + 'static,
    ) -> T {
        let node = self.node.clone();
        let work = self.runtime.spawn(async move { work(node).await });
        tokio::time::timeout(LONG, work).await.expect("in time").expect("no panic")
    }

    pub async fn propose(&self, operation: Operation) -> Result<OperationResponse, ApiError> {
        self.on(|node| async move { propose(&node, operation).await }).await
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<i64, ApiError> {
        let put = PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..PutRequest::default()
        };
        match self.propose(Operation::Put(put)).await? {
            OperationResponse::Put(it) => Ok(it.header.unwrap().revision),
            other => panic!("{other:?}"),
        }
    }

    /// What a key holds here, whether or not that is the last.
    pub fn local(&self, key: &str) -> Option<Bytes> {
        let get =
            RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..RangeRequest::default() };
        let found = self.node.read(|it| it.range(&get)).unwrap();
        found.kvs.first().map(|it| it.value.clone())
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, ApiError> {
        self.on(|node| async move { node.read_barrier().await }).await?;
        Ok(self.local(key))
    }

    pub async fn ready(&self) {
        self.on(|node| async move { node.wait_ready().await }).await.expect("it does not end");
    }

    pub async fn ended(&self) -> RaftExit {
        self.on(|node| async move { node.wait_exit().await }).await
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.node.raft_status()
    }

    pub fn state<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.node.read(look)
    }

    /// The hash of all keys.
    pub fn hash(&self) -> u32 {
        self.state(|it| it.kv.hash(0)).unwrap().hash
    }

    pub async fn shutdown(mut self) -> Seat {
        self.on(|node| async move { node.shutdown().await }).await.expect("it ends well");
        self.end()
    }

    /// Ends it where it stands.
    pub fn kill(mut self) -> Seat {
        self.end()
    }

    fn end(&mut self) -> Seat {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic");
        }
        self.seat.clone()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.stop.take());
    }
}

/// Proposes an operation, and again if an election came between, as it may on a busy machine:
/// nothing has come of it then.
pub async fn propose(node: &RaftNode, operation: Operation) -> Result<OperationResponse, ApiError> {
    loop {
        let answer = node.propose(operation.clone()).await;
        if answer != Err(ApiError::LeaderChanged) {
            return answer;
        }
    }
}

/// Asks for a change of the members, and again while that is refused because somebody was not heard
/// for a moment, as it may be on a busy machine: nothing has come of it then.
pub async fn patiently<T>(
    mut ask: impl AsyncFnMut() -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let begun = now();
    loop {
        match ask().await {
            Err(ApiError::Unhealthy | ApiError::LearnerNotReady | ApiError::LeaderChanged)
                if now().since(begun) < LONG =>
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            answer => return answer,
        }
    }
}

/// Removes a member.
pub async fn remove(
    on: &Member,
    id: MemberId,
) -> Result<Vec<quorate_io::proto::etcdserverpb::Member>, ApiError> {
    patiently(async || on.on(move |node| async move { node.remove_member(id).await }).await).await
}

/// What all members of all tests log as errors.
static ERRORS: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Errors;

impl std::io::Write for Errors {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        ERRORS.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// From now on they are written down.
pub fn listen_to_errors() {
    let lines = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR);
    // Another test may have begun to.
    let _ = lines.with_ansi(false).with_writer(|| Errors).try_init();
}

/// How often this was.
pub fn said(words: &str) -> usize {
    String::from_utf8_lossy(&ERRORS.lock()).matches(words).count()
}

/// Takes a directory away at one stroke: threads of a member that was killed may not have noticed
/// yet, and would put files into one that is being emptied.
pub fn take_away(dir: &Path) {
    std::fs::rename(dir, dir.with_extension("gone")).unwrap();
}

pub fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// A port of this machine's own address.
pub fn free_port() -> u16 {
    ports::free_port("127.0.0.1")
}

/// The seats of a cluster that is founded by so many.
pub fn seats(root: &Path, count: usize, options: &RaftOptions) -> Vec<Seat> {
    let ports: Vec<_> = (0..count).map(|_| free_port()).collect();
    let urls: Vec<_> = ports.iter().map(|it| url(*it)).collect();
    let founders: Vec<_> = urls
        .iter()
        .map(|it| FoundingMember {
            id: founding_member_id([it.as_str()], "t"),
            peer_urls: vec![it.clone()],
        })
        .collect();
    let cluster = founding_cluster_id(founders.iter().map(|it| it.id));
    let seat = |n: usize| Seat {
        name: format!("n{n}"),
        ids: ids(cluster, founders[n].id),
        port: ports[n],
        dir: root.join(format!("n{n}")),
        founders: Some(founders.clone()),
        peers: Vec::new(),
        options: options.clone(),
    };
    (0..count).map(seat).collect()
}

pub fn ids(cluster: ClusterId, member: MemberId) -> MemberIds {
    MemberIds { cluster, member, incarnation: Incarnation(member.0 ^ 0xfeed) }
}

/// The seat of a member that was added.
pub fn joiner(of: &Seat, name: &str, id: u64, port: u16) -> Seat {
    let mut seat = of.clone();
    name.clone_into(&mut seat.name);
    seat.ids.member = MemberId(id);
    seat.ids.incarnation = Incarnation(id ^ 7);
    seat.port = port;
    seat.dir = of.dir.parent().unwrap().join(name);
    seat.founders = None;
    seat
}

pub async fn add(on: &Member, port: u16, as_learner: bool) -> Result<u64, ApiError> {
    let urls = vec![url(port)];
    on.on(move |node| async move { node.add_member(urls, as_learner).await })
        .await
        .map(|it| it.0.id)
}

/// A cluster of so many, all ready.
pub async fn cluster(root: &Path, count: usize, options: &RaftOptions) -> Vec<Member> {
    let members: Vec<_> = seats(root, count, options).iter().map(Seat::start).collect();
    for member in &members {
        member.ready().await;
    }
    members
}

/// The place of the one that leads.
pub async fn leader(members: &[Member]) -> usize {
    let mut found = None;
    until("somebody leads", || {
        let leads = |it: &Member| it.raft_status().leader == Some(it.id());
        found = members.iter().position(leads);
        found.is_some()
    })
    .await;
    found.unwrap()
}

pub fn now() -> Moment {
    Clock.monotonic()
}

/// Waits until something holds.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = now();
    while !holds() {
        assert!(now().since(begun) < LONG, "waited too long until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Puts a key until it is acknowledged, on one member after the other. The time it took.
pub async fn put_somewhere(members: &[&Member], key: &str, value: &str) -> Duration {
    let begun = now();
    for member in members.iter().cycle() {
        match member.put(key, value).await {
            Ok(_) => return now().since(begun),
            Err(fault) => assert_eq!(fault.code(), GrpcCode::Unavailable, "{fault}"),
        }
        assert!(now().since(begun) < LONG, "nobody takes it");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    unreachable!("a cycle has no end")
}

/// Waits until all have applied the same and agree on every key.
pub async fn agree(members: &[&Member]) {
    let revision = |it: &&Member| it.state(State::revision);
    loop {
        until("all have applied the same", || {
            let first = revision(&members[0]);
            members.iter().all(|it| revision(it) == first)
        })
        .await;
        // A write that nobody waited for any more may come only now: both are of one moment.
        let seen = |it: &&Member| it.state(|it| (it.revision(), it.kv.hash(0).unwrap().hash));
        let seen: Vec<_> = members.iter().map(seen).collect();
        if seen.iter().all(|it| it.0 == seen[0].0) {
            assert!(seen.iter().all(|it| *it == seen[0]), "{seen:x?}");
            return;
        }
    }
}
