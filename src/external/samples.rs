//! Compares the metrics of external members from one time to the next. Their counters run since a
//! member's start, so only a difference says how it fares now.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, MemberMetrics, Status};
use quorate_cluster::{Alarm, MemberId, Role, Timestamp};
use quorate_io::clock::Clock;
use quorate_io::tls::Expiry;
use tokio::time::timeout;

/// Samples are compared over this long at most.
const WINDOW_MS: u64 = 60_000;
/// A member lags if it lacks entries that another one had this long before.
const LAG_MS: u64 = 1_000;
/// How often a certificate is read again.
const CERTIFICATE_INTERVAL_MS: u64 = 600_000;
/// A disk is slow with this many slow fsyncs, if they are a tenth of all.
const MIN_SLOW_SYNCS: u64 = 3;
/// A link is slow if a quorum takes this long to confirm each of some reads. It is the default
/// heartbeat interval.
const SLOW_LINK: Duration = Duration::from_millis(100);
const LINK_PROBES: usize = 4;
/// Reads that have waited this long together need no further one to be believed.
const ENOUGH_WAITING: Duration = Duration::from_secs(1);
/// This many elections in [`ELECTION_WINDOW_MS`] are more than a restart or a defragmentation causes.
const MIN_ELECTIONS: usize = 3;
const ELECTION_WINDOW_MS: u64 = 600_000;
/// A look that is shorter than this is unlikely to meet even one election by chance.
const BRIEF_LOOK_MS: u64 = 30_000;

/// What has been measured of the members.
#[derive(Default)]
pub(super) struct Samples {
    members: BTreeMap<MemberId, MemberSamples>,
    sampled_at: Option<Timestamp>,
    /// The highest applied index at earlier times, oldest first.
    indexes: VecDeque<(Timestamp, u64)>,
    /// When the first status came, and the highest term since.
    term: Option<(Timestamp, u64)>,
    elections: VecDeque<Timestamp>,
    /// Whether the last round with a leader had the alarm `NOSPACE`.
    had_alarm: bool,
}

/// What has been measured of one member.
#[derive(Default)]
pub(super) struct MemberSamples {
    /// Oldest first. It is empty if the last reading has failed.
    metrics: VecDeque<(Timestamp, MemberMetrics)>,
    pub(super) has_slow_link: bool,
    pub(super) is_lagging: bool,
    /// Whether `applied_index` has risen with the last status.
    is_applying: bool,
    applied_index: Option<u64>,
    /// When its certificate was read, and its end.
    pub(super) certificate: Option<(Timestamp, Expiry)>,
}

/// The fsyncs of a member's log between two samples.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Syncs {
    pub(super) all: u64,
    pub(super) slow: u64,
    stalled: u64,
    pub(super) mean_ms: u128,
}

impl Syncs {
    /// A disk that takes seconds completes too few fsyncs in a short look to count three.
    pub(super) fn is_slow(self) -> bool {
        self.slow >= MIN_SLOW_SYNCS && self.slow.saturating_mul(10) >= self.all
            || self.stalled > 0 && self.slow == self.all
    }
}

impl MemberSamples {
    pub(super) fn latest(&self) -> Option<&MemberMetrics> {
        self.metrics.back().map(|it| &it.1)
    }

    /// `None` without two samples of the same process.
    pub(super) fn syncs(&self) -> Option<Syncs> {
        let (first, last) =
            (&self.metrics.front().filter(|_| self.metrics.len() > 1)?.1, self.latest()?);
        let (former, present) = (first.log_syncs()?, last.log_syncs()?);
        let all = present.all.checked_sub(former.all)?;
        Some(Syncs {
            all,
            slow: present.slow.checked_sub(former.slow)?,
            stalled: present.stalled.checked_sub(former.stalled)?,
            mean_ms: last.fsync_total?.checked_sub(first.fsync_total?)?.as_millis()
                / u128::from(all.max(1)),
        })
    }

    /// Whether bytes have come from a peer between the last two samples.
    fn has_received_from(&self, peer: MemberId) -> Option<bool> {
        let mut samples = self.metrics.iter().rev().map(|it| it.1.received_bytes.get(&peer));
        Some(samples.next()? > samples.next()?)
    }
}

impl Samples {
    pub(super) fn of(&self, member: MemberId) -> Option<&MemberSamples> {
        self.members.get(&member)
    }

    /// Takes in the statuses of one round, which were asked for at `asked_at`, each with its URL. The
    /// metrics are read if `interval_ms` has passed, or if a member is new.
    pub(super) async fn take(
        &mut self,
        client: &Client,
        statuses: &[(&String, &Status)],
        asked_at: Timestamp,
        interval_ms: u64,
    ) {
        let now = Clock.steady_now();
        let is_due = self.sampled_at.is_none_or(|at| now.since(at) >= interval_ms)
            || statuses.iter().any(|it| !self.members.contains_key(&it.1.member));
        self.sampled_at = if is_due { Some(now) } else { self.sampled_at };
        let due_index = self.record_progress(statuses, asked_at, now);
        let mut former = std::mem::take(&mut self.members);
        let members = statuses.iter().map(|&(url, status)| {
            let mut samples = former.remove(&status.member).unwrap_or_default();
            async move {
                samples.is_lagging = status.leader.is_some() && status.applied_index < due_index;
                let former_index = samples.applied_index.replace(status.applied_index);
                samples.is_applying = former_index.is_some_and(|it| it < status.applied_index);
                if is_due {
                    samples.read(client, url, status, now, former_index.is_none()).await;
                }
                (status.member, samples)
            }
        });
        self.members = join_all(members).await.into_iter().collect();
    }

    /// Returns the index that every member should have applied by now.
    fn record_progress(
        &mut self,
        statuses: &[(&String, &Status)],
        asked_at: Timestamp,
        now: Timestamp,
    ) -> u64 {
        let is_old = |it: &(Timestamp, u64)| asked_at.since(it.0) >= LAG_MS;
        while self.indexes.get(1).is_some_and(is_old) {
            self.indexes.pop_front();
        }
        let highest = statuses.iter().map(|it| it.1.applied_index).max().unwrap_or(0);
        // After a restore, all indexes are lower than before.
        let due_index =
            self.indexes.front().filter(|it| is_old(it)).map_or(0, |it| it.1.min(highest));
        self.indexes.push_back((now, highest));

        // A member that is cut off raises its term without any effect on the others.
        let leaders = statuses.iter().filter(|it| it.1.leader.is_some());
        if let Some(term) = leaders.map(|it| it.1.raft_term).max() {
            let (_, former) = self.term.get_or_insert((now, term));
            let has_risen = std::mem::replace(former, term) < term;
            // An agent moves the leadership for the defragmentations that end an alarm.
            let has_alarm = statuses.iter().any(|it| it.1.store.alarms.contains(&Alarm::NoSpace));
            let is_excused = std::mem::replace(&mut self.had_alarm, has_alarm) || has_alarm;
            self.elections.extend((has_risen && !is_excused).then_some(now));
        }
        self.elections.retain(|at| now.since(*at) < ELECTION_WINDOW_MS);
        due_index
    }

    /// An agent may have caused an election itself, by moving the leadership.
    pub(super) fn has_elections(&self, now: Timestamp, is_agent: bool) -> bool {
        let is_brief = !is_agent && self.term.is_some_and(|it| now.since(it.0) < BRIEF_LOOK_MS);
        self.elections.len() >= if is_brief { 1 } else { MIN_ELECTIONS }
    }

    /// Whether the members that answer hear from this one; `None` if none of them can tell.
    pub(super) fn is_heard(&self, member: MemberId, leader: Option<MemberId>) -> Option<bool> {
        if self.members.values().any(|it| it.has_received_from(member) == Some(true)) {
            return Some(true);
        }
        // Only the leader gets a message from each member with every heartbeat.
        leader.and_then(|it| self.members.get(&it)?.has_received_from(member)).or_else(|| {
            let upstream = self.members.values().filter_map(MemberSamples::latest);
            let upstream = upstream.filter(|it| it.quorate_version.is_none());
            upstream.map(|it| it.active_peers.contains(&member)).max()
        })
    }

    /// Whether a longer look may turn a slow fsync or a lag into a verdict.
    pub(super) fn is_undecided(&self) -> bool {
        self.members.values().any(|member| match member.syncs() {
            Some(it) if it.is_slow() => false,
            syncs => {
                member.is_lagging && !member.is_applying
                    || syncs.is_some_and(|it| it.slow > 0 && it.slow * 10 >= it.all)
            }
        })
    }
}

impl MemberSamples {
    async fn read(
        &mut self,
        client: &Client,
        url: &str,
        status: &Status,
        now: Timestamp,
        is_first: bool,
    ) {
        let certificate = async {
            match self.certificate {
                Some((at, _)) if now.since(at) < CERTIFICATE_INTERVAL_MS => self.certificate,
                _ => client.certificate_expiry(url).await.map(|it| (now, it)),
            }
        };
        // A command samples twice, and has time for this only once.
        let link = async {
            !is_first
                && status.role == Role::Voter
                && status.leader.is_some()
                && has_slow_link(client, url).await
        };
        let (metrics, certificate, has_slow_link) =
            tokio::join!(client.member_metrics(url), certificate, link);
        (self.certificate, self.has_slow_link) = (certificate, has_slow_link);
        // A page that a proxy has refused has no metrics, and a load balancer may give another member's.
        let is_own = |it: &MemberMetrics| {
            it.applied_index.is_some() && it.member.is_none_or(|id| id == status.member)
        };
        let Some(metrics) = metrics.ok().filter(is_own) else {
            return self.metrics.clear();
        };
        // The histograms of the calls are not compared, and are most of the memory.
        self.metrics.push_back((now, MemberMetrics { latency: BTreeMap::new(), ..metrics }));
        while self.metrics.len() > 2 && now.since(self.metrics[0].0) > WINDOW_MS {
            self.metrics.pop_front();
        }
    }
}

/// Times the part of a linearizable read that a serializable one lacks, which is the way to the leader
/// and its quorum. etcd's own metric of round trips gets a value only every 30 s.
async fn has_slow_link(client: &Client, url: &str) -> bool {
    let time = async |is_serializable| {
        let begun = Clock.monotonic();
        client
            .get(url, b"health", is_serializable)
            .await
            .ok()
            .map(|_| Clock.monotonic().since(begun))
    };
    let mut waited = Duration::ZERO;
    for _ in 0..LINK_PROBES {
        let Some(local) = time(true).await else { return false };
        let left = ENOUGH_WAITING.saturating_sub(waited).max(SLOW_LINK) + local;
        match timeout(left, time(false)).await {
            Err(_) => return true,
            Ok(Some(took)) if took >= local + SLOW_LINK => waited += took,
            Ok(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hiccup_is_no_slow_disk() {
        for (all, slow, stalled, is_slow) in [
            (0, 0, 0, false),
            (2, 2, 0, false),
            (3, 3, 0, true),
            (30, 3, 0, true),
            (31, 3, 0, false),
            (1, 1, 1, true),
            (200, 1, 1, false),
        ] {
            assert_eq!(
                Syncs { all, slow, stalled, mean_ms: 0 }.is_slow(),
                is_slow,
                "{slow} of {all}"
            );
        }
    }

    #[test]
    fn one_election_counts_only_in_a_brief_look() {
        let at = |seconds: u64| Timestamp(seconds * 1000);
        let mut samples = Samples { term: Some((at(0), 1)), ..Samples::default() };
        assert!(!samples.has_elections(at(1), false));
        samples.elections.extend([at(1), at(2)]);
        assert!(samples.has_elections(at(29), false) && !samples.has_elections(at(30), false));
        assert!(!samples.has_elections(at(29), true));
        samples.elections.push_back(at(40));
        assert!(samples.has_elections(at(40), false));
        samples.record_progress(&[], at(601), at(601));
        assert!(!samples.has_elections(at(601), false));
    }
}
