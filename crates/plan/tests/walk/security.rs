//! Walks every order of TLS stages, of enabling authentication, and of changes of the spec (safety 36, 41).

use std::collections::BTreeSet;

use quorate_cluster::tls::TlsMode::{Disabled, Preferred, Required};
use quorate_cluster::tls::{PeerIdentity, TlsStage, TlsStatus};
use quorate_plan::security::{SecurityProgress, TlsSituation, founding_stage};

/// The stage that a spec asks for, and whether it asks for authentication.
type Spec = (TlsStage, bool);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    stage: TlsStage,
    previous_stage: Option<TlsStage>,
    has_auth: bool,
}

fn valid_specs() -> BTreeSet<Spec> {
    let mut specs = BTreeSet::new();
    for peer in [Disabled, Preferred, Required] {
        for client in [Disabled, Preferred, Required] {
            for (asks, is_optional) in [(false, false), (true, false), (true, true)] {
                let goal =
                    TlsStage::new(peer, client, asks).with_optional_certificates(is_optional);
                specs.extend([
                    (goal.clone(), goal.client_certificates),
                    (goal.clone(), goal.optional_certificates),
                    (
                        TlsStage::new(peer, client, asks).with_peer_identity(PeerIdentity::Adopted),
                        false,
                    ),
                ]);
            }
        }
    }
    specs
}

impl State {
    /// One turn, in which the users may fail to be applied, and the members may fail to answer.
    fn turn(
        &self,
        (goal, wants_auth): &Spec,
        [is_settled, applies_users, answers]: [bool; 3],
    ) -> State {
        let State { stage, previous_stage, mut has_auth } = self.clone();
        let tls = TlsStatus { stage, previous_stage, ..TlsStatus::default() };
        let mut progress = SecurityProgress { tls, ..SecurityProgress::default() };
        if applies_users {
            has_auth = if *wants_auth {
                has_auth || progress.may_enable_auth()
            } else {
                has_auth && !progress.may_disable_auth(goal)
            };
        }
        let (is_auth_enabled, nodes) =
            (answers.then_some(has_auth), &["a", "b", "c"].map(Into::into));
        let enables_auth = *wants_auth;
        progress.move_tls(TlsSituation { goal, is_settled, enables_auth, is_auth_enabled, nodes });
        State { stage: progress.tls.stage, previous_stage: progress.tls.previous_stage, has_auth }
    }

    fn check_step_to(&self, next: &State, spec: &Spec) {
        let (old, new) = (&self.stage, &next.stage);
        let case = format!("{self:?} to {next:?} for {spec:?}");
        assert!(!next.has_auth || new.client_certificates, "the reconciler is locked out: {case}");
        assert!((old.peer as u8).abs_diff(new.peer as u8) <= 1, "peers cannot talk: {case}");
        let moved = old.plain_peers.symmetric_difference(&new.plain_peers).count();
        assert!(old.peer != new.peer || moved <= 1, "two peer URLs change at once: {case}");
        if old.uses_tls() && new.uses_tls() && old.peer_identity != new.peer_identity {
            // Certificates are exchanged only while all members are known to accept any.
            let was_exchanged =
                old.peer_identity == PeerIdentity::Any && self.previous_stage.is_none();
            let is_safe = was_exchanged
                || new.peer_identity == PeerIdentity::Any
                || self.previous_stage.as_ref() == Some(new);
            assert!(is_safe, "a member refuses the certificates of others: {case}");
        }
        let wants_protection = spec.1 || spec.0.requires_certificates();
        assert!(
            !wants_protection || !self.is_protected() || next.is_protected(),
            "anybody can read the keys: {case}"
        );
        let wants_no_strangers = spec.1 || spec.0.refuses_strangers();
        assert!(
            !wants_no_strangers || !self.refuses_strangers() || next.refuses_strangers(),
            "anybody can read the keys in plain text: {case}"
        );
    }

    fn refuses_strangers(&self) -> bool {
        self.has_auth
            || self.previous_stage.iter().chain([&self.stage]).all(TlsStage::refuses_strangers)
    }

    fn is_protected(&self) -> bool {
        self.has_auth
            || self.previous_stage.iter().chain([&self.stage]).all(TlsStage::requires_certificates)
    }
}

#[test]
fn every_spec_is_reached_from_every_stage_and_nobody_is_locked_out_or_let_in() {
    // Only an upstream etcd is adopted, and only the embedded engine has optional certificates.
    walk(|goal| goal.peer_identity.is_common_name());
    walk(|goal| !goal.optional_certificates);
}

fn walk(is_possible: fn(&TlsStage) -> bool) {
    let (mut specs, mut known, mut open) = (valid_specs(), BTreeSet::new(), vec![State::default()]);
    specs.retain(|it| is_possible(&it.0));
    while let Some(state) = open.pop() {
        if !known.insert(state.clone()) {
            continue;
        }
        for spec in &specs {
            for bits in 0..8 {
                let next = state.turn(spec, [1, 2, 4].map(|it| bits & it != 0));
                state.check_step_to(&next, spec);
                open.push(next);
            }
            let end = (0..16).fold(state.clone(), |it, _| it.turn(spec, [true; 3]));
            assert_eq!(
                end,
                State { stage: spec.0.clone(), previous_stage: None, has_auth: spec.1 },
                "{state:?}"
            );
        }
    }
}

#[test]
fn only_a_recovered_cluster_lets_in_clients_without_a_certificate_before_it_has_its_users() {
    let optional = TlsStage::new(Required, Required, true).with_optional_certificates(true);
    let preferred = TlsStage::new(Required, Preferred, true);
    for goal in [&optional, &preferred] {
        assert!(founding_stage(goal, &TlsStage::default(), true).refuses_strangers());
        assert_eq!(founding_stage(goal, goal, true), *goal);
    }
    assert_eq!(founding_stage(&preferred, &TlsStage::default(), false), preferred);
}
