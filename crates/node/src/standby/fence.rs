//! Looks at the source once a second: pairs with it, lifts the fences of aborted attempts, and keeps that of a
//! promotion up (safety 53, 54).

use quorate_client::Status;
use quorate_cluster::moves::MoveStatus;
use quorate_cluster::{Alarm, Fence};
use quorate_engine::apply::moves::{MoveStep, Pairing, Phase};
use quorate_engine::apply::{MOVE_FORMAT, State};
use quorate_engine::replica::Replica;

use super::job::Job;
use super::source::{Answer, SourceCluster, SourceMember};
use super::{Failure, Result, fail};

impl Job {
    pub(super) async fn supervise(&self, source: &SourceCluster) -> Result {
        // This needs no source, and ends the hold on the clients.
        if let Ok(_no_switch) = self.switch.try_lock() {
            self.abort().await?;
        }
        let answers = source.survey(&self.node).await;
        let (state, fences) = (self.state(), self.node.read(State::fences));
        let is_absent =
            |it: &Answer| matches!(it, Answer::Unreachable(_) | Answer::OtherCluster(_));
        let has_stopped = state.phase() == Phase::Promoted && answers.iter().all(is_absent);
        self.progress.lock().has_source_stopped = has_stopped;
        if has_stopped || state.is_handed_over {
            return Ok(());
        }
        let members = source.serving_members();
        let Some(member) = members.first() else {
            return answers.into_iter().try_for_each(|it| it.member().map(drop));
        };
        if let Some(other) = members.iter().find(|it| it.status.cluster != member.status.cluster) {
            return fail(format!(
                "{} and {} are of different clusters; correct spec.standby.endpoints",
                member.url, other.url
            ));
        }
        // Only a planned promotion proves that the successor has all writes of this cluster.
        let is_planned = member.status.store.moves.as_ref().is_some_and(|it| !it.forced);
        let successor =
            fence_of_promotion(&member.status).filter(|it| is_planned && fences.contains(it));
        match state.phase() {
            Phase::Primary if self.node.read(State::is_unused) => {
                self.begin(member, successor).await
            }
            Phase::Primary | Phase::Promoted if successor.is_some() => {
                self.begin(member, successor).await
            }
            Phase::Primary => Ok(()),
            Phase::Promoted => self.keep_fenced(member).await,
            _ => match self.switch.try_lock() {
                Ok(_no_switch) => self.lift_fences(member).await,
                Err(_) => Ok(()),
            },
        }
    }

    async fn begin(&self, member: &SourceMember, successor: Option<Fence>) -> Result {
        self.check_protection(member).await?;
        self.node.require_format(MOVE_FORMAT).await?;
        let random = getrandom::u32().map_err(|it| Failure(it.to_string()))?;
        let standby = successor.map_or(random, number_after);
        self.commit(MoveStep::Begin(Pairing { source: member.status.cluster.0, standby })).await
    }

    /// Gives up the attempt that is under way, if there is one.
    pub(super) async fn abort(&self) -> Result {
        let state = self.state();
        if state.phase() == Phase::Switching {
            self.commit(MoveStep::Abort(state.attempt)).await?;
            tracing::warn!(attempt = state.attempt, "standby: the switch is aborted");
        }
        Ok(())
    }

    /// A call that raises a fence can arrive long after its attempt was aborted, so this is never finished.
    pub(super) async fn lift_fences(&self, member: &SourceMember) -> Result {
        let state = self.state();
        let is_aborting = state.phase() == Phase::Aborting;
        let status =
            if is_aborting { member.current_status().await? } else { member.status.clone() };
        let mut may_have_fenced =
            is_aborting && self.progress.lock().unfenced_attempt != Some(state.attempt);
        for fence in fences_of(&status).into_iter().filter(|it| state.may_lift(*it)) {
            member.client.disarm_corrupt(&member.url, fence.id()).await?;
            may_have_fenced = true;
        }
        if may_have_fenced && status.version.starts_with("3.4.") {
            member.client.seal_disarming(&member.url).await?;
        }
        if is_aborting { self.commit(MoveStep::Resume(state.attempt)).await } else { Ok(()) }
    }

    async fn keep_fenced(&self, SourceMember { client, url, status }: &SourceMember) -> Result {
        // The source may have taken this cluster's place again, which a deposed leader would not know.
        self.node.read_barrier().await?;
        let state = self.state();
        if state.phase() != Phase::Promoted
            || state.pairing.source != status.cluster.0
            || state.is_source_released
            || !self.node.read(State::fences).is_empty()
        {
            return Ok(());
        }
        let is_promoted_later =
            fence_of_promotion(status).is_some_and(|it| it.standby == number_after(state.fence()));
        if is_promoted_later || status.store.moves.as_deref().is_some_and(MoveStatus::is_standby) {
            return self.commit(MoveStep::ReleaseSource(())).await;
        }
        if !fences_of(status).contains(&state.fence()) {
            client.raise_corrupt(url, state.fence().id()).await?;
            tracing::warn!("standby: the former source accepted writes, and is fenced now");
        }
        if status.revision > state.promoted_at {
            return fail(format!(
                "it has writes after revision {} that this cluster lacks, so save a snapshot of it first",
                state.promoted_at
            ));
        }
        Ok(())
    }
}

fn fences_of(status: &Status) -> Vec<Fence> {
    status.store.alarms.iter().filter_map(Alarm::fence).collect()
}

fn fence_of_promotion(status: &Status) -> Option<Fence> {
    Fence::from_id(status.store.moves.as_ref()?.fence.as_ref()?.parse().ok()?)
}

/// The number that a fenced cluster takes as the standby of its successor. If each of two sites was promoted in the
/// other's place, this shows which was the last.
fn number_after(fence: Fence) -> u32 {
    fence.standby.wrapping_add(1)
}
