//! Decides when this member campaigns for leadership.
//!
//! openraft has its own timer for this, but it is switched off, because it does not work with slow
//! disks. It would start the next campaign a quarter to a half of the election timeout after the
//! last one. Within that time, the candidate, its voters and the new leader each have to write a
//! vote to disk, one after the other. If an fsync takes 300 ms, no leader would ever be elected.
//! This timer waits longer after a campaign:
//!
//! | Last event | Time until the next campaign |
//! |---|---|
//! | A message from the leader | the leader's lease and a random wait |
//! | The same, if the leader then closes its connection | the leader's lease, in the order of IDs |
//! | Start, a new vote, or a failed pre-vote | a random wait |
//! | A pre-vote for a member that has precedence | one election timeout |
//! | A campaign of this member | one to two election timeouts, at random |
//! | A vote for another member, or a leader transfer | one election timeout |
//!
//! The random wait is a quarter to a half of the election timeout. The last two times begin once
//! this member's vote is on disk. They are extended by the time that this write took, because the
//! disks of the other members may be as slow. A campaign also waits until every vote request of the
//! previous one is answered or has failed, because answers to a previous campaign do not count.
//!
//! No guarantee of Raft depends on these times:
//!
//! - **Votes.** openraft answers a vote request only when the vote is on disk, votes once per term,
//!   and counts an answer only for the campaign that asked for it, however late it arrives.
//! - **Pre-vote and leader lease.** Each campaign begins with the question whether a quorum would
//!   vote for this member. Voters refuse while the lease of their leader lasts, so a campaign that
//!   begins too early does not disturb the leader.
//! - **Leader transfer.** The successor campaigns as soon as the leader tells it to, without this
//!   timer. The other members wait as if they had voted for the successor.
//! - **Reads** are confirmed by the persisted votes of a quorum, not by a clock
//!   (`read_barrier.rs`).
//! - **Leases of clients** get their full TTL from each new leader, whenever it is elected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_io::clock::{Clock, Moment};
use quorate_types::MemberId;
use tokio::sync::Notify;

use crate::platform::locks::Mutex;
use crate::raft::node::NodeInner;
use crate::transport::{Handshake, Jitter, Lane};

/// Determines when the next campaign begins.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    clock: Clock,
    jitter: Jitter,
    /// The value of `--election-timeout`.
    election_timeout: Duration,
    /// The leader's lease: how long voters refuse every other candidate after a message from it.
    leader_lease: Duration,
    /// The minimum and the maximum of the random wait.
    random_wait: (Duration, Duration),
    schedule: Mutex<CampaignSchedule>,
    /// Wakes [`ElectionTimer::wait_until_due`] when the next campaign may begin earlier than
    /// before.
    due_earlier: Notify,
}

#[derive(Debug)]
struct CampaignSchedule {
    /// The next campaign does not begin before this moment.
    due: Moment,
    /// When the lease of the leader's last message ends.
    lease_end: Moment,
    /// The random wait that is added to a leader's lease. It changes only with each campaign, so
    /// that a further message from the leader never makes the next campaign earlier.
    wait_after_lease: Duration,
    /// Since when openraft has been writing a vote to disk; `None` if it is not. openraft does
    /// nothing else meanwhile. If another campaign were requested now, it would begin directly
    /// after the write, and the campaign to which the vote belongs would be useless.
    vote_write_since: Option<Moment>,
    /// How long it took to write the last vote to disk.
    vote_write_duration: Duration,
    /// The number of vote requests that are neither answered nor given up.
    pending_requests: usize,
    /// The members for which this one has withdrawn since its last vote or message from a leader.
    withdrawn_for: BTreeSet<MemberId>,
    withdrawals: u64,
}

/// A vote request that was sent. Dropping it means that it was answered or given up.
#[derive(Debug)]
pub(crate) struct VoteRequestGuard<'a>(&'a ElectionTimer);

impl ElectionTimer {
    /// A timer for a member that has just started.
    pub(crate) fn new(
        openraft: &openraft::Config,
        election_timeout: Duration,
        clock: Clock,
    ) -> Self {
        let jitter = Jitter::default();
        let shortest = Duration::from_millis(openraft.election_timeout_min);
        let leader_lease = Duration::from_millis(openraft.election_timeout_max);
        let random_wait = (shortest, leader_lease);
        let schedule = CampaignSchedule {
            due: clock.monotonic().plus(jitter.random_between(random_wait)),
            lease_end: Moment::default(),
            wait_after_lease: jitter.random_between(random_wait),
            vote_write_since: None,
            vote_write_duration: Duration::ZERO,
            pending_requests: 0,
            withdrawn_for: BTreeSet::new(),
            withdrawals: 0,
        };
        let (schedule, due_earlier) = (Mutex::new(schedule), Notify::new());
        ElectionTimer {
            clock,
            jitter,
            election_timeout,
            leader_lease,
            random_wait,
            schedule,
            due_earlier,
        }
    }

    /// Called when a message from the leader has arrived.
    pub(crate) fn on_leader_message(&self) {
        let now = self.clock.monotonic();
        self.update_schedule(|schedule| {
            schedule.withdrawn_for.clear();
            schedule.lease_end = now.plus(self.leader_lease);
            schedule.due = schedule.lease_end.plus(schedule.wait_after_lease);
        });
    }

    /// Called when the leader has closed its connection, as the kernel does for a process that has
    /// ended. The random wait is then left out, but the lease is not, and a leader that is alive
    /// renews it over a new connection. `rank` is the number of other followers that campaign first.
    fn on_leader_disconnected(&self, rank: u32) {
        // The first term allows for voters that got the leader's last message a little later.
        let wait = self.election_timeout / 100 + self.election_timeout / 10 * rank;
        self.update_schedule(|schedule| {
            // Otherwise an election or a leader transfer has begun since that message.
            if schedule.due == schedule.lease_end.plus(schedule.wait_after_lease) {
                schedule.due = schedule.due.min(schedule.lease_end.plus(wait));
            }
        });
    }

    /// Called when openraft starts to write a vote to disk, for this member or another one.
    pub(crate) fn on_vote_write_started(&self) {
        let now = self.clock.monotonic();
        self.update_schedule(|schedule| schedule.vote_write_since = Some(now));
    }

    /// Called when the vote is on disk. With `is_candidate`, it is for this member itself, and
    /// openraft now sends the vote requests.
    pub(crate) fn on_vote_persisted(&self, is_candidate: bool) {
        let now = self.clock.monotonic();
        let wait = if is_candidate {
            self.jitter.random_between((self.election_timeout, 2 * self.election_timeout))
        } else {
            self.jitter.random_between(self.random_wait)
        };
        self.update_schedule(|schedule| {
            schedule.withdrawn_for.clear();
            schedule.vote_write_duration =
                schedule.vote_write_since.take().map_or(Duration::ZERO, |since| now.since(since));
            let wait = if is_candidate { wait + schedule.vote_write_duration } else { wait };
            schedule.due = schedule.due.max(now.plus(wait));
        });
    }

    /// Called if there will probably be a new leader soon: this member has voted for another one,
    /// or the leader has asked a successor to take over.
    pub(crate) fn expect_other_leader(&self) {
        let now = self.clock.monotonic();
        self.update_schedule(|schedule| {
            schedule.due =
                schedule.due.max(now.plus(self.election_timeout + schedule.vote_write_duration));
        });
    }

    /// Gives up the current pre-vote for a rival that has precedence: a longer log, or the same log
    /// and a lower ID. On slow links, campaigns overlap despite the random wait, and would split the
    /// votes again and again. Each rival gets one chance, because it may not reach a quorum.
    pub(crate) fn withdraw_for(&self, rival: MemberId) {
        let now = self.clock.monotonic();
        self.update_schedule(|schedule| {
            if schedule.withdrawn_for.insert(rival) {
                schedule.withdrawals += 1;
                schedule.due = schedule.due.max(now.plus(self.election_timeout));
            }
        });
    }

    /// How often this member has withdrawn. The answer to a pre-vote counts only if this number has
    /// not changed since the request.
    pub(crate) fn withdrawals(&self) -> u64 {
        self.schedule.lock().withdrawals
    }

    /// Called if a voter has refused its vote because its log is longer than that of this member.
    /// This member then waits long enough for that voter to campaign first.
    pub(crate) fn on_voter_with_longer_log(&self) {
        let now = self.clock.monotonic();
        let wait = 2 * self.leader_lease + self.jitter.random_between(self.random_wait);
        self.update_schedule(|schedule| schedule.due = schedule.due.max(now.plus(wait)));
    }

    /// Called when openraft sends a vote request. The returned guard has to be dropped when the
    /// request is answered or has failed.
    pub(crate) fn begin_vote_request(&self) -> VoteRequestGuard<'_> {
        self.update_schedule(|schedule| schedule.pending_requests += 1);
        VoteRequestGuard(self)
    }

    /// Makes the next campaign due at once. This is for the only voter, which has nobody to wait
    /// for.
    fn make_due_now(&self) {
        let now = self.clock.monotonic();
        self.update_schedule(|schedule| schedule.due = now);
    }

    /// Called when a campaign begins.
    fn on_campaign_started(&self) {
        let now = self.clock.monotonic();
        let (wait, wait_after_lease) = (
            self.jitter.random_between(self.random_wait),
            self.jitter.random_between(self.random_wait),
        );
        self.update_schedule(|schedule| {
            schedule.due = now.plus(wait);
            schedule.wait_after_lease = wait_after_lease;
        });
    }

    /// Waits until the next campaign may begin.
    async fn wait_until_due(&self) {
        loop {
            let due_earlier = self.due_earlier.notified();
            let wait = self.schedule.lock().time_until_next(self.clock.monotonic());
            match wait {
                Some(Duration::ZERO) => return,
                Some(wait) => {
                    // After the time or a change of the schedule, the wait is computed again.
                    let _ = tokio::time::timeout(wait, due_earlier).await;
                }
                None => due_earlier.await,
            }
        }
    }

    fn update_schedule(&self, update: impl FnOnce(&mut CampaignSchedule)) {
        let mut schedule = self.schedule.lock();
        let before = schedule.earliest_campaign();
        update(&mut schedule);
        if schedule.earliest_campaign() < before {
            self.due_earlier.notify_one();
        }
    }
}

impl CampaignSchedule {
    /// The earliest moment of the next campaign, or the latest possible moment if it is not known
    /// yet.
    fn earliest_campaign(&self) -> Moment {
        if self.vote_write_since.is_some() || self.pending_requests > 0 {
            Moment(u64::MAX)
        } else {
            self.due
        }
    }

    /// The time until the next campaign; `None` if it is not known yet.
    fn time_until_next(&self, now: Moment) -> Option<Duration> {
        let earliest = self.earliest_campaign();
        (earliest != Moment(u64::MAX)).then(|| earliest.since(now))
    }
}

impl Drop for VoteRequestGuard<'_> {
    fn drop(&mut self) {
        self.0.update_schedule(|schedule| schedule.pending_requests -= 1);
    }
}

/// The role of a member as far as campaigns are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CampaignRole {
    Leader,
    /// The only voter, which elects itself.
    OnlyVoter,
    Voter,
    Learner,
}

impl NodeInner {
    /// Starts a campaign whenever one is due, for as long as the node runs.
    pub(crate) async fn campaign_when_due(self: Arc<Self>) {
        let mut server_metrics = self.raft.server_metrics();
        let mut before = CampaignRole::Learner;
        loop {
            let role = self.campaign_role();
            if role == CampaignRole::OnlyVoter && before != role {
                self.election_timer.make_due_now();
            }
            before = role;
            tokio::select! {
                biased;
                changed = server_metrics.changed() => if changed.is_err() {
                    return; // openraft has stopped
                },
                () = self.election_timer.wait_until_due(),
                    if matches!(role, CampaignRole::OnlyVoter | CampaignRole::Voter) =>
                {
                    self.election_timer.on_campaign_started();
                    // An error means that openraft has stopped.
                    let _ = self.raft.trigger().elect(role == CampaignRole::Voter).await;
                }
            }
        }
    }

    /// Brings the next campaign forward if this closed connection was one of the leader.
    pub(crate) fn check_for_lost_leader(&self, closed: &Handshake) {
        let (peer, own) = (closed.from.member, self.own_id());
        // A connection for snapshots is also closed when it is idle, and a reverse one carries no
        // messages of the leader.
        if !matches!(closed.lane, Lane::Calls | Lane::Append) || self.leader() != Some(peer) {
            return;
        }
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let earlier = membership.voter_ids().map(|id| u32::from(id != peer.0 && id < own.0));
        self.election_timer.on_leader_disconnected(earlier.sum());
    }

    fn campaign_role(&self) -> CampaignRole {
        let server_metrics = self.raft.server_metrics();
        let it = server_metrics.borrow_watched();
        let is_voter = it.membership_config.voter_ids().any(|id| id == it.id);
        // If this member is being removed, its vote may still be needed to commit the removal.
        let was_voter = it.committed_membership_config.voter_ids().any(|id| id == it.id);
        // A removed member remains the leader until it has transferred the leadership, but openraft
        // no longer reports the leader state for it.
        if it.state == ServerState::Leader || it.current_leader == Some(it.id) {
            CampaignRole::Leader
        } else if is_voter && it.membership_config.voter_ids().nth(1).is_none() {
            CampaignRole::OnlyVoter
        } else if is_voter || was_voter {
            CampaignRole::Voter
        } else {
            CampaignRole::Learner
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::RaftOptions;

    const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

    fn timer() -> ElectionTimer {
        let options = RaftOptions { election_timeout: ELECTION_TIMEOUT, ..RaftOptions::default() };
        ElectionTimer::new(&options.openraft_config().unwrap(), ELECTION_TIMEOUT, Clock)
    }

    /// Checks that `event` delays the next campaign by a time in this range, in milliseconds.
    fn assert_delay(
        timer: &ElectionTimer,
        (from, to): (u64, u64),
        event: impl FnOnce(&ElectionTimer),
    ) {
        let ms = Duration::from_millis;
        let started_at = timer.clock.monotonic();
        event(timer);
        let (due, done) = (timer.schedule.lock().earliest_campaign(), timer.clock.monotonic());
        let wait = (due.since(started_at), due.since(done));
        assert!(wait.0 >= ms(from) && wait.1 <= ms(to), "{wait:?} is not from {from} to {to}");
    }

    #[test]
    fn each_event_delays_the_next_campaign_by_its_own_time() {
        let timer = timer();
        assert_delay(&timer, (703, 904), ElectionTimer::on_leader_message);
        assert_delay(&timer, (251, 452), ElectionTimer::on_campaign_started);

        timer.on_vote_write_started();
        let is_known = || timer.schedule.lock().time_until_next(timer.clock.monotonic()).is_some();
        assert!(!is_known(), "the vote is not on disk yet");
        std::thread::sleep(Duration::from_millis(20));
        // One to two election timeouts, and the time that the vote took to be written.
        assert_delay(&timer, (1020, 60_000), |it| it.on_vote_persisted(true));
        let vote_write_duration =
            u64::try_from(timer.schedule.lock().vote_write_duration.as_millis()).unwrap();
        assert!(vote_write_duration >= 20);
        let (one, other) = (timer.begin_vote_request(), timer.begin_vote_request());
        drop(one);
        assert!(!is_known(), "a voter may still answer");
        drop(other);
        assert!(is_known());

        assert_delay(&timer, (703, 904), ElectionTimer::on_leader_message);
        assert_delay(
            &timer,
            (1000 + vote_write_duration, 1001 + vote_write_duration),
            ElectionTimer::expect_other_leader,
        );
    }

    #[test]
    fn a_closed_connection_skips_the_random_wait_but_not_the_lease_or_a_transfer() {
        for (rank, delay) in [(0, 462), (1, 562)] {
            let timer = timer();
            assert_delay(&timer, (delay, delay), |it| {
                it.on_leader_message();
                it.on_leader_disconnected(rank);
            });
            assert_delay(&timer, (703, 904), ElectionTimer::on_leader_message);
            assert_delay(&timer, (1000, 1000), |it| {
                it.expect_other_leader();
                it.on_leader_disconnected(rank);
            });
        }
    }

    #[tokio::test]
    async fn a_campaign_that_becomes_due_earlier_begins_earlier() {
        let timer = timer();
        timer.update_schedule(|schedule| {
            schedule.due = schedule.due.plus(Duration::from_secs(3600));
        });
        let due = timer.wait_until_due();
        tokio::pin!(due);
        assert!(futures_util::poll!(&mut due).is_pending());
        timer.make_due_now();
        due.await;
    }
}
