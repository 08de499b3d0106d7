//! Carries out what a person asks for: a planned or a forced promotion, and a hand-over (safety 53 to 55).
//!
//! A request may be cancelled at any point, like the leader itself. An attempt that is left behind is aborted.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_cluster::moves::{MoveAnswer, MoveRequest, MoveStatus};
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{Alarm, Fence};
use quorate_engine::apply::moves::{MoveStep, Phase};
use quorate_engine::apply::{Lease, MOVE_FORMAT};
use quorate_engine::replica::Replica;
use quorate_io::clock::Clock;
use quorate_io::proto::etcdserverpb::AlarmType;
use tokio::time::{sleep, timeout};

use super::follow::read_ttls;
use super::job::{Job, POLL_INTERVAL};
use super::source::SourceMember;
use super::status::{hashes_differ, no_source};
use super::{Failure, Result, TICK, fail};

/// Clients are held for this long at most before an attempt is aborted, unless the members are far apart.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);
/// A switch takes about 30 round trips, to the source and among the standby's members.
const ROUND_TRIPS_PER_SWITCH: u32 = 50;
/// No distance holds the clients for longer than this.
const MAX_SWITCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How far a forced promotion raises the revision, so that none is used twice. It is the same as in a recovery.
const FORCED_BUMP: u32 = 1_000_000_000;

/// What the checks before a switch have found.
struct Checked {
    members: Vec<SourceMember>,
    hashed_revision: i64,
    allows_direct_clients: bool,
}

impl Job {
    /// After an error, the outcome is unknown.
    pub(super) async fn answer(&self, request: MoveRequest) -> Result<MoveAnswer> {
        self.node.read_barrier().await?;
        let (state, mut answer) = (self.state(), MoveAnswer::default());
        let mut refuse = |why: &str| answer.obstacles.push(why.to_owned());
        let is_fenced = || self.node.read(|it| !it.fences().is_empty());
        match (request, state.phase()) {
            (MoveRequest::HandOver(_), _) if state.is_standby() => {
                refuse("a standby has nothing to hand over; point its clients at the source");
            }
            (MoveRequest::HandOver(true), _) if is_fenced() => {}
            (MoveRequest::HandOver(is), _) if is == state.is_handed_over => {}
            (MoveRequest::HandOver(is), _) => match self.node.require_format(MOVE_FORMAT).await {
                Ok(()) => self.commit(MoveStep::HandOver(is)).await?,
                Err(error) => refuse(&error.to_string()),
            },
            (_, Phase::Promoted) => {}
            (_, Phase::Primary | Phase::Copying) => {
                refuse("the cluster has no whole copy of a source; see its status");
            }
            (MoveRequest::ForcePromote, _) => match self.check_promotion_opens_nothing() {
                Ok(()) => {
                    self.commit(MoveStep::ForcePromote(FORCED_BUMP)).await?;
                    tracing::warn!("standby: promoted by force");
                }
                Err(Failure(why)) => refuse(&why),
            },
            (MoveRequest::Promote { only_checks, allows_direct_clients, allows_other_tls }, _) => {
                match self.check(allows_direct_clients, allows_other_tls).await {
                    Ok(_) if only_checks => {}
                    Ok(checked) => answer = self.switch(&checked).await?,
                    Err(obstacles) => answer.obstacles = obstacles,
                }
            }
        }
        // This comes last, because a fence can be raised until the hand-over is committed.
        if matches!(request, MoveRequest::HandOver(true)) && is_fenced() {
            answer
                .obstacles
                .push("a standby has fenced this cluster; hand that one over".to_owned());
        }
        Ok(MoveAnswer { revision: self.revision(), ..answer })
    }

    async fn check(
        &self,
        allows_direct_clients: bool,
        allows_other_tls: bool,
    ) -> Result<Checked, Vec<String>> {
        let source = self.source.as_ref().ok_or_else(|| vec![no_source().to_string()])?;
        let answers = source.survey(&self.node).await;
        let mut obstacles: Vec<_> =
            answers.into_iter().filter_map(|it| it.member().err()).collect();
        let members = source.serving_members();
        obstacles.extend(self.check_standby().await.err());
        obstacles.extend(self.check_promotion_opens_nothing().err());
        if obstacles.is_empty() {
            obstacles.extend(check_source(&members).await.err());
            if let Some(member) =
                members.first().filter(|_| source.options.relays && !allows_other_tls)
            {
                obstacles.extend(self.check_own_port(member).await.err());
                let fault = source.compare_names(member).await;
                obstacles
                    .extend(fault.map(|it| Failure(format!("{it}, or add --allow-other-tls"))));
            }
            if !allows_direct_clients {
                // With the relay, only the switch itself shows whose streams they are.
                let streams = self.count_other_streams(&members).await;
                obstacles.extend(
                    streams
                        .and_then(
                            |it| if source.options.relays { Ok(()) } else { refuse_streams(it) },
                        )
                        .err(),
                );
            }
        }
        if let Some(member) = members.first().filter(|_| obstacles.is_empty()) {
            let hashed_revision = self.check_copy(member).await.map_err(|it| vec![it.0])?;
            return Ok(Checked { members, hashed_revision, allows_direct_clients });
        }
        obstacles.extend(
            obstacles.is_empty().then(|| Failure("the source has stopped answering".to_owned())),
        );
        Err(obstacles.into_iter().map(|it| it.0).collect())
    }

    async fn check_standby(&self) -> Result {
        // A new leader needs a moment to open its watch.
        let is_following = || self.is_watching() && self.state().phase() == Phase::Following;
        if timeout(3 * TICK, wait_until(is_following)).await.is_err() {
            return fail("the standby does not follow the source at present; see its status");
        }
        if !self.node.are_all_members_in_step() {
            return fail(
                "a member of the standby is down, behind or a learner; wait until its status is healthy",
            );
        }
        if self.node.read(|it| !it.alarms(AlarmType::None).is_empty()) {
            return fail("the standby has an alarm; see its status");
        }
        self.check_quota(self.node.read(|it| it.quota() / 10))
    }

    /// Connects to this member in the way that works for the source. Relayed clients have never done that.
    async fn check_own_port(&self, SourceMember { client, url, .. }: &SourceMember) -> Result {
        let id = self.node.member_id();
        let own = self
            .node
            .read(|state| state.members().find(|it| it.id == id)?.client_urls.first().cloned());
        let own = with_scheme(&own.unwrap_or_default(), url.starts_with("https://"));
        let anonymous = client.with_timeout(client.timeout()).with_credentials(None);
        match anonymous.status(&own).await {
            Err(error) if !error.is_unauthorized() => fail(format!(
                "relayed clients would be locked out, because the standby cannot be called like its source ({}); \
                 give spec.tls the source's CA, or client.mode Preferred for plain text. If all clients are set up \
                 for both clusters, add --allow-other-tls",
                Failure::from(error).0
            )),
            _ => Ok(()),
        }
    }

    /// Returns the revision at which the hashes are equal.
    async fn check_copy(&self, member: &SourceMember) -> Result<i64> {
        self.sync_users(member).await?;
        {
            // The ID of a lease may have been used again with another TTL.
            let ttls = read_ttls(member, self.node.read(|it| it.leases().map(Lease::id).collect()))
                .await?;
            let _leases = self.leases.lock().await;
            if self.state().phase() == Phase::Following {
                self.grant(ttls).await?;
            }
        }
        let comparison = self.compare(member).await?;
        if !comparison.is_equal {
            return fail(hashes_differ().to_string());
        }
        let caught_up =
            timeout(2 * TICK, self.wait_for_revision(member.current_status().await?.revision))
                .await;
        caught_up.unwrap_or_else(|_| {
            fail("the standby lags by more than 2 s; try again under less load")
        })?;
        Ok(comparison.revision)
    }

    /// The number of watch and keep-alive streams that are not Quorate's own, and the members that have them.
    pub(super) async fn count_other_streams(
        &self,
        members: &[SourceMember],
    ) -> Result<(u64, Vec<String>)> {
        let counts = try_join_all(members.iter().map(|it| it.client.open_streams(&it.url))).await?;
        let (mut all, mut own, mut urls) = (0, 0, Vec::new());
        for (SourceMember { url, .. }, count) in members.iter().zip(counts) {
            let unknown = || {
                Failure(format!(
                    "{url}/metrics does not show who is connected; make sure that no client is, and add --allow-direct-clients"
                ))
            };
            let count = count.ok_or_else(unknown)?;
            (all, own) = (all + count.all, own + count.own);
            urls.extend((count.all > count.own).then(|| url.clone()));
        }
        // The job's own watch is known even if its mark has not arrived.
        Ok((all.saturating_sub(own.max(self.is_watching().into())), urls))
    }

    /// The longer of the round trips to the source and to this cluster's quorum. The faster of two attempts
    /// counts, so that a short delay is not taken for distance.
    async fn measure_round_trip(&self, source: &SourceMember) -> Result<Duration> {
        let mut shortest = Duration::MAX;
        for _ in 0..2 {
            let begun = Clock.monotonic();
            let (status, barrier) =
                tokio::join!(source.client.status(&source.url), self.node.read_barrier());
            status?;
            barrier?;
            shortest = shortest.min(Clock.monotonic().since(begun));
        }
        Ok(shortest)
    }

    async fn switch(&self, checked: &Checked) -> Result<MoveAnswer> {
        let (_users, _switch) = (self.users.lock().await, self.switch.lock().await);
        let limit = switch_timeout(self.measure_round_trip(&checked.members[0]).await?);
        let (begun, mut stage) = (Clock.steady_now(), "");
        let result = timeout(limit, self.try_to_switch(checked, &mut stage)).await;
        let mut answer = MoveAnswer::default();
        if let Err(Failure(why)) = result.unwrap_or_else(|_| {
            let seconds = limit.as_secs();
            fail(format!(
                "{seconds} s have passed while it waited for {stage}; try again under less load"
            ))
        }) {
            // The promotion may be in the log already, and then the abort is refused.
            let aborted = self.abort().await;
            if self.state().phase() != Phase::Promoted {
                aborted?;
                answer.obstacles.push(why);
                let unlifted = |it: Failure| {
                    format!(
                        "the source may refuse writes until the standby can lift its fence: {}",
                        it.0
                    )
                };
                answer
                    .obstacles
                    .extend(self.lift_fences(&checked.members[0]).await.err().map(unlifted));
            }
        }
        answer.pause_millis = Some(Clock.steady_now().since(begun));
        tracing::info!(?answer, "standby: the switch has ended");
        Ok(answer)
    }

    async fn try_to_switch(&self, checked: &Checked, stage: &mut &str) -> Result {
        let (attempt, member) = (self.state().attempt + 1, &checked.members[0]);
        let SourceMember { client, url, .. } = member;
        let mut enter = |name: &'static str| {
            *stage = name;
            quorate_io::test_abort::abort_if_requested("switch", name);
        };
        self.progress.lock().unfenced_attempt = Some(attempt);
        enter("the standby's quorum");
        self.commit(MoveStep::Switch(attempt)).await?;

        enter("the relays");
        wait_until(|| {
            self.node
                .read(|state| state.members().all(|it| state.moves().drained.contains(&it.id.0)))
        })
        .await;
        let drained_at = Clock.monotonic();
        while !checked.allows_direct_clients
            && let Err(why) = refuse_streams(self.count_other_streams(&checked.members).await?)
        {
            if Clock.monotonic().since(drained_at) > TICK {
                return Err(why);
            }
            sleep(10 * POLL_INTERVAL).await;
        }

        enter("the fence");
        member.current_status().await?;
        self.progress.lock().unfenced_attempt = None;
        let fence = Fence { attempt, ..self.state().fence() }.id();
        client.raise_corrupt(url, fence).await?;

        enter("the last changes");
        let revision = member.current_status().await?.revision;
        let key_count = client.count_keys(url, b"", false).await?;
        self.wait_for_revision(revision).await?;
        let has_same_leases = self.sync_leases(member).await?;
        let has_same_users = member.auth_version().await? == self.auth_version();
        // A watch of etcd 3.4 hides the deletions of a revision that is compacted before they are sent.
        let is_compacted = client.is_compacted(url, checked.hashed_revision).await?;
        let last = member.current_status().await?;
        for (holds, otherwise) in [
            (
                last.store.alarms == BTreeSet::from([Alarm::Corrupt(Some(fence))]),
                "somebody else has changed the source's alarms",
            ),
            (
                last.revision == revision && self.revision() == revision,
                "the fence has not stopped the writes",
            ),
            (
                self.node.read(|it| it.kv.key_count()) as u64 == key_count,
                "the numbers of keys differ",
            ),
            (
                !last.store.moves.as_deref().is_some_and(MoveStatus::refuses_writes),
                "the source has just been handed over",
            ),
            (has_same_leases, "the leases differ"),
            (has_same_users, "the source's users have just changed"),
            (!is_compacted, "the source has just been compacted"),
        ] {
            if !holds {
                return fail(format!("{otherwise}; try again"));
            }
        }

        enter("the promotion");
        self.commit(MoveStep::Promote(attempt)).await?;
        enter("the answer");
        Ok(())
    }
}

fn switch_timeout(round_trip: Duration) -> Duration {
    (round_trip * ROUND_TRIPS_PER_SWITCH).clamp(SWITCH_TIMEOUT, MAX_SWITCH_TIMEOUT)
}

async fn wait_until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

fn refuse_streams((count, urls): (u64, Vec<String>)) -> Result {
    if count == 0 {
        return Ok(());
    }
    fail(format!(
        "clients use the source directly (streams: {count}; see `ss -tnp` beside {}), and would keep their locks there; stop them, or point them at a standby with clients: Relay",
        urls.join(", ")
    ))
}

async fn check_source(members: &[SourceMember]) -> Result {
    let Some(SourceMember { client, url, .. }) = members.first() else { return Ok(()) };
    let listed = client.local_members(url).await?.members;
    if let Some(absent) =
        listed.iter().find(|it| members.iter().all(|asked| asked.status.member != it.id))
    {
        return fail(format!(
            "no endpoint leads to the source's member {}; add its URL to spec.standby.endpoints",
            absent.id
        ));
    }
    for SourceMember { url, status, .. } in members {
        if status.store.moves.as_deref().is_some_and(MoveStatus::refuses_writes) {
            return fail(
                "the source is a standby itself, or was handed over; follow the cluster that has the writes",
            );
        }
        if status.store.alarms.iter().any(|it| it.fence().is_some()) {
            return fail(
                "another standby has fenced the source, and may have taken its place; see that one's status",
            );
        }
        if let Some(alarm) = status.errors.first() {
            return fail(format!("{url} reports {}; mend that first", alarm.trim()));
        }
        // In etcd 3.4, a later NOSPACE breaks the fence.
        if status.store.quota_bytes.is_some_and(|it| status.db_size > it / 10 * 9) {
            return fail(format!("{url} is near its quota; compact and defragment it"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distant_members_hold_the_clients_for_more_than_five_seconds() {
        for (round_trip_ms, expected_ms) in
            [(0, 5000), (100, 5000), (101, 5050), (300, 15_000), (600, 30_000), (601, 30_000)]
        {
            let limit = switch_timeout(Duration::from_millis(round_trip_ms));
            assert_eq!(limit.as_millis(), expected_ms, "{round_trip_ms} ms");
        }
    }
}
