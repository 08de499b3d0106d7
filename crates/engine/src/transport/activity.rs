//! Records when each peer last sent something, and since when there is a connection to it. From
//! this, raft concludes which members respond.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};
use quorate_types::MemberId;

use super::client_connection::Connection;
use super::traffic::{Traffic, TrafficCounter};
use crate::platform::locks::Mutex;

/// The activity of all peers. Incoming and outgoing connections update it.
#[derive(Debug, Default)]
pub struct PeerActivities {
    clock: Clock,
    members: Mutex<BTreeMap<MemberId, Arc<PeerActivity>>>,
}

/// The activity of one peer, updated by its connections.
#[derive(Debug, Default)]
pub(super) struct PeerActivity {
    /// When the last bytes arrived, as a [`Moment`]; 0 if none did.
    last_received_at: AtomicU64,
    connections: Mutex<ConnectionStatus>,
    /// The times of the last two pings, the later one first.
    round_trips: Mutex<[Option<Duration>; 2]>,
    pub(super) traffic: TrafficCounter,
    /// The last connection that the peer has opened in order to be called.
    pub(super) reverse: Mutex<Weak<Connection>>,
}

#[derive(Debug, Default)]
struct ConnectionStatus {
    count: usize,
    since: Option<Moment>,
}

/// Represents an open connection. The connection is counted until this is dropped.
#[derive(Debug)]
pub(super) struct ActiveConnection(Arc<PeerActivity>);

impl PeerActivities {
    /// When the last bytes of a member arrived on any connection of either direction; `None` if
    /// none did.
    pub fn last_received(&self, member: MemberId) -> Option<Moment> {
        let last_received_at =
            self.members.lock().get(&member)?.last_received_at.load(Ordering::Relaxed);
        (last_received_at != 0).then_some(Moment(last_received_at))
    }

    /// Since when this member has had an outgoing connection to `member` without interruption;
    /// `None` while it has none (etcd's `ActiveSince`).
    pub fn connected_since(&self, member: MemberId) -> Option<Moment> {
        self.members.lock().get(&member)?.connections.lock().since
    }

    /// The current time of the clock that the returned moments belong to.
    pub fn now(&self) -> Moment {
        self.clock.monotonic()
    }

    /// The traffic between this member and each peer, by ID.
    pub fn traffic(&self) -> Vec<Traffic> {
        self.members.lock().iter().map(|(id, member)| member.traffic.total(*id)).collect()
    }

    /// Removes the record of a member that was removed from the cluster.
    pub fn remove(&self, member: MemberId) {
        self.members.lock().remove(&member);
    }

    pub(super) fn activity_of(&self, member: MemberId) -> Arc<PeerActivity> {
        Arc::clone(self.members.lock().entry(member).or_default())
    }
}

impl PeerActivity {
    pub(super) fn record_received(&self, now: Moment) {
        self.last_received_at.fetch_max(now.0, Ordering::Relaxed);
    }

    pub(super) fn record_round_trip(&self, duration: Duration) {
        self.traffic.add_round_trip(duration);
        let mut last = self.round_trips.lock();
        *last = [Some(duration), last[0]];
    }

    /// The shorter of the last two, because one ping may have waited for a busy thread or link.
    pub(super) fn round_trip(&self) -> Duration {
        self.round_trips.lock().iter().flatten().min().copied().unwrap_or_default()
    }

    pub(super) fn add_connection(self: &Arc<Self>, now: Moment) -> ActiveConnection {
        self.record_received(now);
        let mut connections = self.connections.lock();
        connections.count += 1;
        connections.since.get_or_insert(now);
        ActiveConnection(Arc::clone(self))
    }
}

impl Drop for ActiveConnection {
    fn drop(&mut self) {
        let mut connections = self.0.connections.lock();
        connections.count -= 1;
        if connections.count == 0 {
            connections.since = None;
        }
    }
}
