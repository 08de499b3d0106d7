//! The rules by which a reconciler changes stages and certificates, over years and in every order.

use std::time::Duration;

use quorate_cluster::NodeName;
use quorate_cluster::tls::TlsMode::{Disabled, Preferred, Required};
use quorate_cluster::tls::{TlsReport, TlsStage, TlsStatus};
use quorate_io::tls::managed::RotationPhase::{KeepingFormerCa, Settled, TrustingNewCa};
use quorate_io::tls::managed::{
    BundleName, Bundles, CertificateRequest, Issuer, Reconciled, reconcile,
};

#[test]
fn every_stage_leads_to_every_goal_through_stages_whose_members_can_talk_to_each_other() {
    let nodes = ["a", "b", "c"].map(NodeName::from);
    let modes = [Disabled, Preferred, Required];
    let goals = modes.map(|peer| modes.map(|it| [false, true].map(|c| TlsStage::new(peer, it, c))));
    let goals = goals.as_flattened().as_flattened();
    let is_https = |it: &TlsStage, node| it.peer != Disabled && !it.plain_peers.contains(node);
    let mut reached = vec![TlsStatus::default()];
    let mut next = 0;
    while let Some(start) = reached.get(next).cloned() {
        next += 1;
        for goal in goals {
            let mut status = start.clone();
            for step in 0..8 {
                let before = status.clone();
                status.turn_back_if_nearer(goal);
                assert!(step == 0 || status == before, "{before:?} turns back from {goal:?}");
                let from = status.stage.clone();
                status.advance(goal, &nodes);
                let to = &status.stage;
                let moved = nodes.iter().filter(|it| is_https(&from, it) != is_https(to, it));
                let may_move = usize::from([from.peer, to.peer] == [Preferred; 2]);
                assert!(moved.count() <= may_move, "{from:?} to {to:?}");
                for pair in [[from.peer, to.peer], [from.client, to.client]] {
                    assert!(pair[0] == pair[1] || pair.contains(&Preferred), "{from:?} to {to:?}");
                }
                if !reached.contains(&status) {
                    reached.push(status.clone());
                }
            }
            assert!(status.has_reached(goal), "{start:?} ends at {status:?}, not at {goal:?}");
        }
    }
}

fn day(number: u64) -> Duration {
    Duration::from_hours(24 * (20_000 + number))
}

/// Reconciles on this day, while the only node trusts the CAs of `loaded`, or does not answer.
fn on_day(number: u64, stored: &Bundles, loaded: Option<&Bundles>) -> Reconciled {
    let report = |it: &Bundles| TlsReport { cas: Some(it.ca_fingerprints()), ..<_>::default() };
    let request = CertificateRequest {
        member_hosts: ["*.c-peers.db.svc".to_owned(), "fd00:0::1".to_owned()].into(),
        former_ca_days: 30,
        loaded: vec![loaded.map(report)],
        ..CertificateRequest::default()
    };
    reconcile(stored, &Issuer::Own { replaces: None }, &request, day(number)).unwrap()
}

fn peer(bundles: &Bundles) -> &str {
    &bundles.0[&BundleName::Members].0["peer.pem"]
}

#[test]
fn certificates_are_renewed_in_time_also_while_a_node_is_silent() {
    let first = on_day(0, &Bundles::default(), None);
    assert_eq!(first.bundles.next_expiry().unwrap().at, day(90));
    assert_eq!(on_day(59, &first.bundles, None).bundles, first.bundles);
    // On the last of these days the CA is due as well.
    for (number, cas) in [(60, 1), (500, 1), (2920, 2)] {
        let renewed = on_day(number, &first.bundles, None).bundles;
        assert_eq!(renewed.next_expiry().unwrap().at, day(number + 90));
        assert_ne!(peer(&renewed), peer(&first.bundles));
        assert_eq!(renewed.ca_fingerprints().len(), cas);
        // If the clock was wrong on that day, correcting it is enough.
        assert_eq!(on_day(1, &renewed, None).bundles.next_expiry().unwrap().at, day(91));
    }
}

#[test]
fn a_lost_ca_is_replaced_in_three_phases_that_each_wait_for_the_members() {
    let mut first = on_day(0, &Bundles::default(), None).bundles;
    first.0.remove(&BundleName::Ca);
    let both = on_day(1, &first, Some(&first)).bundles;
    assert_eq!((peer(&both), both.ca_fingerprints().len()), (peer(&first), 2));
    for loaded in [None, Some(&first)] {
        let waiting = on_day(40, &both, loaded);
        assert_eq!((waiting.phase, &waiting.bundles), (TrustingNewCa, &both));
    }
    let replaced = on_day(41, &both, Some(&both)).bundles;
    assert_ne!(peer(&replaced), peer(&first));
    assert_eq!(on_day(70, &replaced, Some(&both)).phase, KeepingFormerCa);
    assert_eq!(on_day(71, &replaced, None).bundles, replaced);
    let last = on_day(71, &replaced, Some(&both)).bundles;
    assert!(last.ca_fingerprints().is_disjoint(&first.ca_fingerprints()));
    assert_eq!(on_day(71, &last, Some(&last)).phase, Settled);
}
