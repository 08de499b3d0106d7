//! Which changes of a standby are held back, and for how long.

use quorate_cluster::moves::{MovePhase, MoveStatus};
use quorate_cluster::spec::{StandbyClients, StandbySpec};
use quorate_cluster::tls::{TlsMode, TlsStage};
use quorate_plan::{Step, judge_rollout, next_step, record_standby};

use super::paper::{Paper, name};

fn spec(clients: StandbyClients) -> StandbySpec {
    StandbySpec {
        endpoints: vec!["https://old:2379".to_owned()],
        clients: Some(clients),
        ..StandbySpec::default()
    }
}

/// The status of the leader.
fn status(paper: &mut Paper) -> &mut MoveStatus {
    paper.seen.stores.entry(name(1)).or_default().moves.get_or_insert_default()
}

fn following(clients: StandbyClients) -> Paper {
    let mut paper = Paper::well(3);
    (status(&mut paper).phase, status(&mut paper).source) =
        (MovePhase::Following, Some("a1".to_owned()));
    declare(&mut paper, Some(spec(clients)));
    paper
}

/// Takes a turn with this `spec.standby`, and returns whether members are then started with a source and
/// with a relay.
fn declare(paper: &mut Paper, given: Option<StandbySpec>) -> (bool, bool) {
    paper.wanted.options.extra.clear();
    (paper.wanted.standby.given, paper.wanted.standby.substitute) = (given, None);
    if let Some(record) = record_standby(&paper.wanted, &paper.seen) {
        paper.seen.rollout.record = record;
    }
    paper.wanted.follow_standby_record(paper.seen.rollout.record.standby.as_ref());
    let has = |setting| paper.wanted.options.extra.contains_key(setting);
    (has("standby-endpoints"), has("standby-relay"))
}

#[test]
fn the_relay_outlasts_its_spec_until_it_is_ended_by_name() {
    let mut paper = following(StandbyClients::Relay);
    paper.seen.rollout.is_complete = true;
    paper.seen.rollout.record = judge_rollout(&paper.wanted, &paper.seen).unwrap();
    for reverted in [None, Some(spec(StandbyClients::ReadOnly))] {
        assert_eq!(declare(&mut paper, reverted), (true, true));
        assert_eq!(paper.blocked(), "RelayInUse");
    }
    let ended = StandbySpec { end_relay: Some(true), ..spec(StandbyClients::ReadOnly) };
    assert_eq!(declare(&mut paper, Some(ended)), (true, false));
    assert_eq!(declare(&mut paper, None), (false, false));
    assert_eq!(next_step(&paper.wanted, &paper.seen), Step::Done);
}

#[test]
fn only_the_leader_can_tell_that_the_relay_is_no_longer_needed() {
    let mut paper = following(StandbyClients::Relay);
    let leader = paper.seen.stores.remove(&name(1)).unwrap();
    paper.seen.stores.entry(name(2)).or_default();
    assert_eq!(declare(&mut paper, None), (true, true));
    paper.seen.stores.insert(name(1), leader);
    status(&mut paper).phase = MovePhase::Promoted;
    assert_eq!(declare(&mut paper, None), (false, false));
    assert_eq!(paper.seen.rollout.record.standby, None);
}

#[test]
fn a_switch_that_begins_during_the_removal_brings_the_source_back_until_its_fence_is_lifted() {
    let mut paper = following(StandbyClients::ReadOnly);
    assert_eq!(declare(&mut paper, None), (false, false));
    status(&mut paper).phase = MovePhase::Switching;
    assert_eq!(declare(&mut paper, None), (true, false));
    status(&mut paper).phase = MovePhase::Following;
    assert_eq!(declare(&mut paper, None), (false, false));
}

#[test]
fn the_tls_of_a_standby_is_not_weakened_below_that_of_its_source() {
    use TlsMode::{Disabled, Preferred, Required};
    let stage = |peer, client| TlsStage::new(peer, client, true);
    for (present, goal, is_source_closed, is_allowed, is_held) in [
        (Required, stage(Required, Preferred), true, false, true),
        (Required, stage(Disabled, Required), true, false, true),
        (Required, stage(Required, Required).with_optional_certificates(true), true, false, true),
        (Preferred, stage(Required, Disabled), true, false, true),
        (Preferred, stage(Required, Preferred), true, false, false),
        (Preferred, stage(Required, Required), true, false, false),
        (Required, stage(Disabled, Disabled), false, false, false),
        (Required, stage(Disabled, Disabled), true, true, false),
    ] {
        let mut paper = following(StandbyClients::ReadOnly);
        let given = paper.wanted.standby.given.as_mut().unwrap();
        given.allow_weaker_protection = Some(is_allowed);
        paper.wanted.options.tls =
            paper.wanted.clone().with_tls(&stage(Required, present), "/tls").options.tls;
        paper.wanted.standby.tls_goal = goal.clone();
        status(&mut paper).source_requires_certificates = is_source_closed;
        let step = next_step(&paper.wanted, &paper.seen);
        assert_eq!(step != Step::Done, is_held, "{present:?} to {goal:?}");
        assert!(!is_held || paper.blocked() == "WeakerThanSource");

        // Members that are restarted without `spec.standby` no longer know the source.
        let given = paper.wanted.standby.given.clone();
        declare(&mut paper, given);
        let (has_source, _) = declare(&mut paper, None);
        assert_eq!(has_source, present == Preferred, "{present:?} to {goal:?}");
        if !has_source {
            status(&mut paper).source_requires_certificates = false;
            declare(&mut paper, None);
            assert_eq!(next_step(&paper.wanted, &paper.seen), step);
        }
    }
}

#[test]
fn a_standby_that_guards_its_ports_keeps_its_source_until_they_require_certificates() {
    let stage = |client| TlsStage::new(TlsMode::Required, client, true);
    let enter = |paper: &mut Paper, client| {
        paper.wanted.options.tls =
            paper.wanted.clone().with_tls(&stage(client), "/tls").options.tls;
    };
    let mut paper = following(StandbyClients::ReadOnly);
    enter(&mut paper, TlsMode::Preferred);
    paper.wanted.standby.tls_goal = stage(TlsMode::Preferred);
    status(&mut paper).source_requires_certificates = true;
    declare(&mut paper, Some(spec(StandbyClients::ReadOnly)));

    assert_eq!(declare(&mut paper, None), (true, false));
    assert_eq!(paper.blocked(), "WeakerThanSource");

    paper.wanted.standby.tls_goal = stage(TlsMode::Required);
    assert_eq!(declare(&mut paper, None), (true, false));
    assert_eq!(next_step(&paper.wanted, &paper.seen), Step::Done);

    enter(&mut paper, TlsMode::Required);
    assert_eq!(declare(&mut paper, None), (false, false));
}
