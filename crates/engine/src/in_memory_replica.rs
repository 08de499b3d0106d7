//! An in-memory [`Replica`] for tests: one member without a log and without a network. It applies
//! each operation at once and keeps nothing on disk.
//!
//! The API's services run on it as on a real cluster, with the real replicated state and its real
//! responses. A test can take away the leader or make calls fail. There is no clock, so a lease
//! always has its whole TTL left.

use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quorate_io::proto::etcdserverpb::Member;
use quorate_types::{ClusterId, MemberId, added_member_id};
use tokio::sync::watch;

use super::api_error::ApiError;
use super::apply::{
    AppliedOperation, Caller, Command, ConfiguredMember, FormatRaise, MemberAttributes, NO_QUOTA,
    Operation, OperationResponse, ProposalId, State,
};
use super::logins::Logins;
use super::mvcc::{Record, RecordRef, RecordSource, Revision, StoreError};
use super::replica::{RaftStatus, Replica};

/// Called with each applied entry, in log order. The state is not locked meanwhile, so the listener
/// may read it.
type Listener = Box<dyn Fn(&AppliedOperation) + Send + Sync>;

/// A [`Replica`] in memory, for tests; see [the module](self).
pub struct InMemoryReplica {
    cluster: ClusterId,
    member: MemberId,
    state: RwLock<State>,
    raft_status: watch::Sender<RaftStatus>,
    /// The position in the log that this replica would have. Locked while an entry is applied and
    /// passed to the listener, so that the listener is called in log order.
    log_counters: Mutex<LogCounters>,
    /// The error with which calls that need a quorum fail; `None` if they succeed.
    quorum_call_error: Mutex<Option<ApiError>>,
    listener: Option<Listener>,
    logins: Logins,
}

/// Counters that replace the log.
struct LogCounters {
    /// The index of the last applied entry.
    index: u64,
    /// The serial number of the last proposal ID.
    serial: u64,
}

impl InMemoryReplica {
    /// The only member of a cluster. It leads in term 1 and has published the name `alone`, the
    /// client URL `http://127.0.0.1:2379` and the peer URL `http://127.0.0.1:2380`.
    pub fn new(cluster: ClusterId, member: MemberId) -> InMemoryReplica {
        InMemoryReplica::with_quota(cluster, member, NO_QUOTA)
    }

    /// As [`InMemoryReplica::new`], with a quota in bytes.
    pub fn with_quota(cluster: ClusterId, member: MemberId, quota: u64) -> InMemoryReplica {
        let raft_status = RaftStatus { leader: Some(member), term: 1, ..RaftStatus::default() };
        let replica = InMemoryReplica {
            cluster,
            member,
            state: RwLock::new(State::new(Arc::new(NoStoredRecords), quota)),
            raft_status: watch::Sender::new(raft_status),
            log_counters: Mutex::new(LogCounters { index: 0, serial: 0 }),
            quorum_call_error: Mutex::new(None),
            listener: None,
            logins: Logins::default(),
        };
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        let configured = ConfiguredMember { id: member, peer_urls, voter: true, wants_vote: false };
        let published = MemberAttributes {
            member: member.0,
            name: "alone".to_owned(),
            client_urls: vec!["http://127.0.0.1:2379".to_owned()],
            incarnation: 1,
        };
        // These two operations cannot fail on an empty state.
        let _ = replica.apply_members(|_| Ok(vec![configured]));
        let _ = replica.apply(&Operation::Publish(published));
        replica
    }

    /// Has `listener` called after each applied operation and before the caller gets the response.
    /// The watch hub is attached this way.
    #[must_use]
    pub fn with_apply_listener(
        mut self,
        listener: impl Fn(&AppliedOperation) + Send + Sync + 'static,
    ) -> InMemoryReplica {
        self.listener = Some(Box::new(listener));
        self
    }

    /// Makes every call that needs a quorum fail with `error` from now on; `None` ends this.
    pub fn refuse_quorum_calls(&self, error: Option<ApiError>) {
        *self.quorum_call_error.lock() = error;
    }

    /// Changes the reported status, for example the leader, the term or whether the member is a
    /// learner.
    pub fn change_raft_status(&self, change: impl FnOnce(&mut RaftStatus)) {
        self.raft_status.send_modify(change);
    }

    /// Applies an operation, even if [`InMemoryReplica::refuse_quorum_calls`] is in effect, as if
    /// another member had proposed it.
    ///
    /// # Errors
    ///
    /// The error with which the operation itself failed.
    pub fn apply(&self, operation: &Operation) -> Result<OperationResponse, ApiError> {
        self.apply_as(None, operation)
    }

    fn apply_as(
        &self,
        caller: Option<&Caller>,
        operation: &Operation,
    ) -> Result<OperationResponse, ApiError> {
        let mut log = self.log_counters.lock();
        log.serial += 1;
        let proposal_id = ProposalId { proposer: 1, serial: log.serial };
        let command = Command::with_caller(proposal_id, caller, operation);
        let (index, term) = (log.index + 1, self.raft_status.borrow().term);
        let applied = self.state.write().apply(index, term, &command);
        let applied = applied.map_err(|_| ApiError::StorageFailed)?;
        self.state.write().kv.compact_index(usize::MAX);
        log.index = index;
        self.record_applied(index);
        self.logins.on_applied(&applied.result);
        if let Some(listener) = &self.listener {
            listener(&applied);
        }
        applied.result
    }

    /// Applies the member list that `change` makes of the current one.
    fn apply_members(
        &self,
        change: impl FnOnce(Vec<ConfiguredMember>) -> Result<Vec<ConfiguredMember>, ApiError>,
    ) -> Result<(), ApiError> {
        let mut log = self.log_counters.lock();
        let mut state = self.state.write();
        let before = state.members().map(|it| ConfiguredMember {
            id: it.id,
            peer_urls: it.peer_urls.clone(),
            voter: it.voter,
            wants_vote: it.wants_vote,
        });
        let after = change(before.collect())?;
        let (index, term) = (log.index + 1, self.raft_status.borrow().term);
        if state.apply_membership(index, term, after).is_ok() {
            log.index = index;
            self.record_applied(index);
        }
        Ok(())
    }

    fn record_applied(&self, index: u64) {
        // `false` wakes no receiver: they wait for another leader or term, which stay the same
        // here.
        self.raft_status.send_if_modified(|it| {
            (it.committed, it.applied) = (index, index);
            false
        });
    }

    fn check_quorum_available(&self) -> Result<(), ApiError> {
        match *self.quorum_call_error.lock() {
            Some(error) => Err(error),
            None if self.raft_status.borrow().leader.is_none() => Err(ApiError::NoLeader),
            None => Ok(()),
        }
    }
}

impl Replica for InMemoryReplica {
    fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    fn member_id(&self) -> MemberId {
        self.member
    }

    fn raft_status(&self) -> RaftStatus {
        self.raft_status.borrow().clone()
    }

    fn disk_wait(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn raft_status_changes(&self) -> watch::Receiver<RaftStatus> {
        self.raft_status.subscribe()
    }

    async fn propose_as(
        &self,
        caller: Option<&Caller>,
        operation: Operation,
    ) -> Result<OperationResponse, ApiError> {
        self.check_quorum_available()?;
        self.apply_as(caller, &operation)
    }

    async fn require_format(&self, format: u32) -> Result<(), ApiError> {
        let raise = FormatRaise { format, confirmed_by: vec![self.member.0] };
        self.propose(Operation::RaiseFormat(raise)).await.map(drop)
    }

    fn logins(&self) -> &Logins {
        &self.logins
    }

    async fn read_barrier(&self) -> Result<(), ApiError> {
        self.check_quorum_available()
    }

    fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        reader(&self.state.read())
    }

    fn members(&self) -> Vec<Member> {
        self.state.read().member_list()
    }

    async fn add_member(
        &self,
        peer_urls: Vec<String>,
        as_learner: bool,
    ) -> Result<(Member, Vec<Member>), ApiError> {
        self.check_quorum_available()?;
        // A member ID is derived from the peer URLs and the current time. As there is no clock
        // here, the last applied index replaces the time.
        let seconds = self.raft_status.borrow().applied;
        let id = added_member_id(peer_urls.iter().map(String::as_str), seconds);
        self.apply_members(|mut members| {
            if members.iter().any(|it| it.id == id) {
                return Err(ApiError::MemberExists);
            }
            if is_url_taken(&members, id, &peer_urls) {
                return Err(ApiError::PeerUrlExists);
            }
            if as_learner && members.iter().any(|it| !it.voter && !it.wants_vote) {
                return Err(ApiError::TooManyLearners);
            }
            members.push(ConfiguredMember { id, peer_urls, voter: false, wants_vote: !as_learner });
            Ok(members)
        })?;
        let members = self.members();
        let member = members.iter().find(|it| it.id == id.0).cloned();
        Ok((member.ok_or(ApiError::MemberNotFound)?, members))
    }

    async fn remove_member(&self, id: MemberId) -> Result<Vec<Member>, ApiError> {
        self.check_quorum_available()?;
        self.apply_members(|mut members| {
            let count = members.len();
            members.retain(|it| it.id != id);
            if members.len() < count { Ok(members) } else { Err(ApiError::MemberNotFound) }
        })?;
        Ok(self.members())
    }

    async fn update_member(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<Member>, ApiError> {
        self.check_quorum_available()?;
        self.apply_members(|mut members| {
            if is_url_taken(&members, id, &peer_urls) {
                return Err(ApiError::PeerUrlExists);
            }
            find_member(&mut members, id)?.peer_urls = peer_urls;
            Ok(members)
        })?;
        Ok(self.members())
    }

    async fn promote_member(&self, id: MemberId) -> Result<Vec<Member>, ApiError> {
        self.check_quorum_available()?;
        self.apply_members(|mut members| {
            let member = find_member(&mut members, id)?;
            if member.voter {
                return Err(ApiError::MemberNotLearner);
            }
            member.voter = true;
            Ok(members)
        })?;
        Ok(self.members())
    }

    async fn move_leader(&self, to: MemberId) -> Result<(), ApiError> {
        self.check_quorum_available()?;
        if self.raft_status.borrow().leader != Some(self.member) {
            return Err(ApiError::NotLeader);
        }
        if !self.state.read().member(to).is_some_and(|it| it.voter) {
            return Err(ApiError::BadLeaderTransferee);
        }
        self.change_raft_status(|it| {
            it.leader = Some(to);
            it.term += 1;
        });
        Ok(())
    }

    async fn renew_lease(&self, id: i64) -> Result<i64, ApiError> {
        self.check_quorum_available()?;
        Ok(self.state.read().lease(id).map_or(0, super::apply::Lease::ttl))
    }

    async fn lease_time_to_live(&self, id: i64) -> Result<Option<(i64, i64)>, ApiError> {
        self.check_quorum_available()?;
        Ok(self.state.read().lease(id).map(|it| (it.ttl(), it.ttl())))
    }

    fn disk_size(&self) -> u64 {
        self.state.read().kv.bytes_in_use().max(1)
    }

    async fn defragment(&self) -> Result<(), ApiError> {
        Ok(())
    }
}

fn find_member(
    members: &mut [ConfiguredMember],
    id: MemberId,
) -> Result<&mut ConfiguredMember, ApiError> {
    members.iter_mut().find(|it| it.id == id).ok_or(ApiError::MemberNotFound)
}

/// Whether a member other than `id` has one of these peer URLs.
fn is_url_taken(members: &[ConfiguredMember], id: MemberId, peer_urls: &[String]) -> bool {
    let mut others = members.iter().filter(|it| it.id != id);
    others.any(|it| it.peer_urls.iter().any(|url| peer_urls.contains(url)))
}

/// Stands for the records on disk, from which the state reads older revisions. There are none,
/// because nothing is ever written to disk and removed from memory.
struct NoStoredRecords;

impl RecordSource for NoStoredRecords {
    fn get(&self, _at: Revision) -> Result<Option<Record>, StoreError> {
        Ok(None)
    }

    fn scan(
        &self,
        _from: Revision,
        _to: i64,
        _visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_io::proto::etcdserverpb::{PutRequest, RangeRequest};

    use super::*;

    #[tokio::test]
    async fn writes_reach_the_listener_and_reads_and_fail_without_a_leader() {
        let changes = Arc::new(Mutex::new(Vec::new()));
        let sink = changes.clone();
        let replica = InMemoryReplica::new(ClusterId(7), MemberId(1))
            .with_apply_listener(move |it| sink.lock().extend(it.changes.to_records()));
        let put = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
        let put = Operation::Put(put);
        let Ok(OperationResponse::Put(it)) = replica.propose(put.clone()).await else {
            panic!("no put")
        };
        assert_eq!(it.header.unwrap().revision, 2);
        assert_eq!(changes.lock().len(), 1);
        let get = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        replica.read_barrier().await.unwrap();
        assert_eq!(replica.read(|it| it.range(&get)).unwrap().kvs[0].value, "1");

        let urls = vec!["http://127.0.0.1:1".to_owned()];
        let (added, list) = replica.add_member(urls.clone(), false).await.unwrap();
        assert!(!added.is_learner && added.name.is_empty() && list.len() == 2);
        assert_eq!(replica.add_member(urls, true).await, Err(ApiError::PeerUrlExists));
        replica.remove_member(MemberId(added.id)).await.unwrap();
        assert!(replica.read(|it| it.is_removed(MemberId(added.id))));

        replica.change_raft_status(|it| it.leader = None);
        assert_eq!(replica.propose(put).await, Err(ApiError::NoLeader));
        assert_eq!(replica.read_barrier().await, Err(ApiError::NoLeader));
    }
}
