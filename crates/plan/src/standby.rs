//! Holds back the changes of a standby that would cut off its clients or expose its source's keys (safety 52).

use quorate_cluster::moves::MovePhase;
use quorate_cluster::rollout::RolloutRecord;
use quorate_cluster::standby::StandbyRecord;
use quorate_cluster::{Observed, Wanted};

use crate::obstacle::Obstacle;
use crate::step::Step;

/// The record that follows from the spec and the leader's report, if it differs from the present one.
pub fn record_standby(wanted: &Wanted, observed: &Observed) -> Option<RolloutRecord> {
    let (record, leader) = (&observed.rollout.record, observed.members.known()?.leader?);
    // Another member may be behind, and know neither of the source nor of a promotion.
    let (node, _) = observed.nodes.iter().find(|(_, it)| it.health.member() == Some(leader))?;
    let status = observed.stores.get(node)?.moves.as_deref();
    let standby = status.filter(|it| it.is_standby()).and_then(|status| {
        let (given, recorded) = (wanted.standby.given.as_ref(), record.standby.as_ref());
        let in_force = recorded.and_then(|it| it.substitute(given)).or_else(|| given.cloned());
        // The spec is remembered after its removal, because a switch can begin until the last member has restarted.
        let (is_switching, awaits_source) =
            (status.phase == MovePhase::Switching, status.source.is_none());
        let Some(spec) = in_force else {
            return Some(StandbyRecord { is_switching, awaits_source, ..recorded?.clone() });
        };
        let source_requires_certificates = status.source_requires_certificates;
        let refuses_strangers =
            wanted.options.tls.as_ref().is_some_and(|tls| tls.stage.refuses_strangers());
        let guards_clients = source_requires_certificates
            && !refuses_strangers
            && spec.allow_weaker_protection != Some(true);
        Some(StandbyRecord {
            spec,
            is_switching,
            source_requires_certificates,
            awaits_source,
            guards_clients,
        })
    });
    (standby != record.standby && observed.rollout.unreadable.is_none())
        .then(|| RolloutRecord { standby, ..record.clone() })
}

/// Blocked if the spec asks for such a change. The members move to another stage of TLS only while nothing is.
pub(crate) fn report_held_change(wanted: &Wanted, observed: &Observed) -> Option<Step> {
    if let Some(blocked) = blocked_by_removed_standby(wanted, observed) {
        return Some(blocked);
    }
    let status = observed.move_status().filter(|status| status.is_standby())?;
    let (standby, record) = (&wanted.standby, observed.rollout.record.standby.as_ref());
    if record.is_some_and(|it| it.holds_relay(standby.given.as_ref())) {
        return Some(Step::Blocked { why: Obstacle::RelayInUse });
    }
    // With a goal that requires certificates, the members have to go on moving towards it.
    let is_guard_removed =
        standby.given.is_none() && record.is_some_and(|record| record.guards_clients);
    if is_guard_removed && !standby.tls_goal.refuses_strangers() {
        return Some(Step::Blocked { why: Obstacle::WeakerThanSource });
    }

    // The copy still has the source's keys after `spec.standby` was removed.
    let spec = standby.given.as_ref().or(record.map(|it| &it.spec));
    let is_allowed = spec.is_some_and(|it| it.allow_weaker_protection == Some(true));
    let is_source_closed = status.source_requires_certificates
        || record.is_some_and(|it| it.source_requires_certificates);
    let is_weaker = standby.tls_goal.checks_less_than(&wanted.options.tls.as_ref()?.stage);
    (is_source_closed && is_weaker && !is_allowed)
        .then_some(Step::Blocked { why: Obstacle::WeakerThanSource })
}

/// Blocked if a restart would open a standby that has copied nothing, neither keys nor users.
pub(crate) fn blocked_by_removed_standby(wanted: &Wanted, observed: &Observed) -> Option<Step> {
    let is_empty =
        observed.move_status().is_some_and(|status| status.is_standby() && status.source.is_none());
    (is_empty && wanted.standby.given.is_none())
        .then_some(Step::Blocked { why: Obstacle::StandbyRemoved })
}
