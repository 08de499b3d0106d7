//! A cluster of real etcd processes on loopback addresses of its own.

use std::time::Duration;

use futures_util::Stream;
use quorate_client::{Client, ClientError};
use quorate_cluster::MemberId;
use quorate_testkit::member::{Engine, Member};
use quorate_testkit::process::Signal;
use quorate_testkit::spec::Addresses;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint};

/// Generous: a machine under load must not fail a test.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) struct Etcd {
    members: Vec<Member>,
    flags: Vec<String>,
    addresses: Addresses,
}

impl Etcd {
    /// Starts `size` members and waits until each knows a leader.
    pub(crate) async fn start(size: usize) -> Etcd {
        Etcd::start_with(size, &[]).await
    }

    pub(crate) async fn start_with(size: usize, extra: &[&str]) -> Etcd {
        let flags = ["--initial-cluster-token=client-test", "--logger=zap"].iter().chain(extra);
        let flags = flags.map(ToString::to_string).collect();
        let mut etcd = Etcd { members: Vec::new(), flags, addresses: Addresses::claim() };
        for _ in 0..size {
            etcd.start_next(size, &[]);
        }
        for index in 0..size {
            etcd.wait_for_leader(index).await;
        }
        etcd
    }

    /// Starts the next member, which was added to the list before, and returns its index.
    pub(crate) fn join(&mut self) -> usize {
        let index = self.members.len();
        self.start_next(index + 1, &["--initial-cluster-state=existing"]);
        index
    }

    /// Starts a member whose initial cluster has the first `size` members.
    fn start_next(&mut self, size: usize, flags: &[&str]) {
        let index = self.members.len();
        let all: Vec<_> = (0..size).map(|it| format!("m{it}={}", self.peer(it))).collect();
        let mut member = Member::new(Engine::Etcd, &format!("m{index}"));
        (member.client, member.peer) = (self.client(index), self.peer(index));
        (member.initial_cluster, member.flags) = (Some(all.join(",")), self.flags.clone());
        member.start(flags);
        self.members.push(member);
    }

    /// Starts a killed member again, from its data.
    pub(crate) fn restart(&self, index: usize) {
        self.members[index].start(&[]);
    }

    pub(crate) fn kill(&self, index: usize) {
        self.members[index].kill();
    }

    /// Stops a member's process in its tracks; its sockets stay open.
    pub(crate) fn freeze(&self, index: usize) {
        self.members[index].signal(Signal::STOP);
    }

    pub(crate) fn thaw(&self, index: usize) {
        self.members[index].signal(Signal::CONT);
    }

    pub(crate) fn host(&self) -> String {
        self.addresses.host(1)
    }

    pub(crate) fn peer(&self, index: usize) -> String {
        format!("http://{}:{}", self.host(), 12380 + 10 * index)
    }

    pub(crate) fn client(&self, index: usize) -> String {
        format!("http://{}:{}", self.host(), 12379 + 10 * index)
    }

    pub(crate) fn clients(&self) -> Vec<String> {
        (0..self.members.len()).map(|it| self.client(it)).collect()
    }

    /// Waits until a member follows a leader or is one; returns the leader.
    pub(crate) async fn wait_for_leader(&self, index: usize) -> MemberId {
        let client = Client::new(Duration::from_secs(2));
        let endpoint = self.client(index);
        let end = Instant::now() + PATIENCE;
        loop {
            let status = client.status(&endpoint).await;
            if let Ok(Some(leader)) = status.as_ref().map(|it| it.leader) {
                return leader;
            }
            assert!(
                Instant::now() < end,
                "m{index}: {status:?}\n{}",
                self.members[index].log_tail()
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The index of the leader, and of one that is not.
    pub(crate) async fn leader_and_follower(&self) -> (usize, usize) {
        let client = Client::new(PATIENCE);
        let leader = self.wait_for_leader(0).await;
        for index in 0..self.members.len() {
            if client.status(&self.client(index)).await.unwrap().member == leader {
                return (index, (index + 1) % self.members.len());
            }
        }
        panic!("no member has the leader's ID");
    }
}

/// Repeats a call for as long as it fails with what `patient` accepts.
pub(crate) async fn until<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
    patient: impl Fn(&ClientError) -> bool,
) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) if patient(&error) && Instant::now() < end => {
                sleep(Duration::from_millis(50)).await;
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

/// A connection to the first member, for the generated clients.
pub(crate) async fn connect(etcd: &Etcd) -> Channel {
    // Without a timeout, a proposal that etcd has dropped would hang the test for ever.
    Endpoint::from_shared(etcd.client(0)).unwrap().timeout(PATIENCE).connect().await.unwrap()
}

/// The sending end of a stream of requests, and the stream.
pub(crate) fn feed<T>() -> (mpsc::Sender<T>, impl Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(8);
    (sender, futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)))
}
