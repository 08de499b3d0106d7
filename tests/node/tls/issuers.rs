//! Which CAs of another issuer the members trust, when that issuer is an intermediate CA.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use quorate_cluster::Defaults;
use quorate_cluster::spec::ClusterSpec;
use quorate_cluster::tls::{TlsFaultKind, TlsReport, TlsStage, TlsStatus};
use quorate_io::tls::managed::RotationPhase::{
    KeepingFormerCa, ReplacingCertificates, Settled, TrustingNewCa,
};
use quorate_io::tls::managed::{
    Bundle, BundleName, Bundles, Expiring, Issuer, Purpose, Reconciled, reconcile,
};
use quorate_reconcile::certificates::{Certificates, Renewal, request_for};
use rcgen::date_time_ymd;

use super::certificates::Ca;

fn day(number: u64) -> Duration {
    Duration::from_hours(24 * (20_000 + number))
}

/// A certificate of this CA as cert-manager stores it: with the CA in its chain, and `cas` beside it.
fn issue(ca: &Ca, name: &str, cas: &[&Ca]) -> Bundle {
    let pair = ca.issue(name, &["host"]);
    let mut bundle = Bundle::default();
    bundle.add_file("tls.crt", (fs::read_to_string(pair.cert).unwrap() + &ca.pem()).as_bytes());
    bundle.add_file("tls.key", &fs::read(pair.key).unwrap());
    bundle.add_file("ca.crt", cas.iter().map(|ca| ca.pem()).collect::<String>().as_bytes());
    bundle
}

fn issuer(ca: &Ca, cas: &[&Ca]) -> Issuer {
    let given = [Purpose::Server, Purpose::Peer, Purpose::Root].map(|purpose| {
        let bundle = issue(ca, purpose.common_name().unwrap_or("server"), cas);
        (purpose, (String::new(), bundle))
    });
    Issuer::External(given.into())
}

/// A cluster with one node, which loads its files after each turn.
struct Cluster {
    spec: ClusterSpec,
    defaults: Defaults,
    stored: Bundles,
}

impl Cluster {
    fn new(defaults: Defaults) -> Cluster {
        Cluster { spec: spec("{}"), defaults, stored: Bundles::default() }
    }

    fn turn(&mut self, issuer: &Issuer, on_day: u64) -> Reconciled {
        self.turn_while_serving(issuer, on_day, BTreeSet::new())
    }

    fn turn_while_serving(
        &mut self,
        issuer: &Issuer,
        on_day: u64,
        certificates: BTreeSet<String>,
    ) -> Reconciled {
        let mut request = request_for(&self.spec, self.defaults);
        if !self.stored.0.is_empty() {
            let cas = Some(self.stored.ca_fingerprints());
            request.loaded.push(Some(TlsReport { cas, certificates, ..TlsReport::default() }));
        }

        let next = reconcile(&self.stored, issuer, &request, day(on_day)).unwrap();
        self.stored = next.bundles.clone();
        next
    }

    /// Whether the members would take a certificate of this CA for root's.
    fn lets_in(&self, ca: &Ca) -> bool {
        let mut bundles = self.stored.clone();
        bundles.0.insert(BundleName::Root, issue(ca, "root", &[]));
        bundles.find_fault(&Purpose::Root, day(0)).is_none()
    }

    fn gives_applications(&self, ca: &Ca) -> bool {
        self.stored.0[&BundleName::Client].0["ca.crt"].contains(ca.pem().trim())
    }

    fn warns(&self, reconciled: &Reconciled) -> bool {
        let mut certificates = Certificates::default();
        certificates.outcome = Some(Ok(Renewal::of(reconciled, &self.spec)));
        let mut status = TlsStatus::default();
        certificates.report(&mut status, &TlsStage::default(), false);

        assert_eq!(status.problem, None);
        status.faults.iter().any(|fault| fault.kind == TlsFaultKind::TrustsMoreThanIssuer)
    }
}

fn spec(tls: &str) -> ClusterSpec {
    serde_yaml::from_str(&format!("tls: {tls}")).unwrap()
}

#[test]
fn a_new_cluster_trusts_only_its_issuer_unless_the_spec_names_all() {
    let company = Ca::new("company");
    let [own, sibling] = ["own", "sibling"].map(|name| company.issue_ca(name));
    for cas in [&[&company][..], &[&own, &company], &[&company, &sibling]] {
        let (mut cluster, issuer) = (Cluster::new(Defaults::Safe), issuer(&own, cas));
        let first = cluster.turn(&issuer, 0);
        assert!(cluster.lets_in(&own) && !cluster.lets_in(&sibling) && !cluster.lets_in(&company));
        assert!(cluster.gives_applications(&company) && !cluster.warns(&first));

        // The copy in root's bundle must not bring the root back.
        cluster.stored.0.remove(&BundleName::Members);
        assert_eq!(cluster.turn(&issuer, 1).bundles, first.bundles);

        cluster.spec = spec("{trust: All}");
        let widened = cluster.turn(&issuer, 2);
        assert!(cluster.lets_in(&sibling) && !cluster.warns(&widened));
    }
}

#[test]
fn a_running_cluster_refuses_nobody_until_the_spec_chooses_and_the_days_are_over() {
    let company = Ca::new("company");
    let [own, sibling] = ["own", "sibling"].map(|name| company.issue_ca(name));
    let (mut cluster, issuer) = (Cluster::new(Defaults::Former), issuer(&own, &[&company]));
    let former = cluster.turn(&issuer, 0);
    assert!(cluster.lets_in(&sibling) && cluster.warns(&former));
    // These are the files of 0.4, so that an upgrade restarts no etcd.
    for bundle in former.bundles.0.values() {
        assert_eq!(bundle.0["ca.crt"], company.pem());
    }

    cluster.spec = spec("{trust: Issuer}");
    for (on_day, phase) in [(1, TrustingNewCa), (1, KeepingFormerCa), (30, KeepingFormerCa)] {
        let next = cluster.turn(&issuer, on_day);
        assert_eq!(next.phase, phase);
        assert!(cluster.lets_in(&sibling) && !cluster.warns(&next));
    }
    cluster.turn(&issuer, 31);
    assert!(cluster.lets_in(&own) && !cluster.lets_in(&sibling));
    assert!(cluster.gives_applications(&company));
    assert_eq!(cluster.turn(&issuer, 31).phase, Settled);

    let mut below_root = Cluster::new(Defaults::Former);
    let direct = below_root.turn(&self::issuer(&company, &[&company]), 0);
    assert!(!below_root.warns(&direct));
}

#[test]
fn the_next_intermediate_is_trusted_before_it_is_used_and_applications_keep_both_roots_meanwhile() {
    let [company, next_company] = ["company", "next company"].map(Ca::new);
    let [first, sibling] = ["first", "sibling"].map(|name| company.issue_ca(name));
    for root in [&company, &next_company] {
        let second = root.issue_ca("second");
        let mut cluster = Cluster::new(Defaults::Safe);
        let served =
            |cluster: &Cluster| cluster.stored.0[&BundleName::Members].0["server.pem"].clone();
        cluster.turn(&issuer(&first, &[&company]), 0);
        let before = served(&cluster);

        let renewed = issuer(&second, &[root]);
        assert_eq!(cluster.turn(&renewed, 1).phase, TrustingNewCa);
        assert_eq!(served(&cluster), before);
        let lagging = cluster.turn_while_serving(&renewed, 1, ["the former one".to_owned()].into());
        assert_eq!(lagging.phase, ReplacingCertificates);
        assert_ne!(served(&cluster), before);
        assert!(cluster.gives_applications(&company) && cluster.gives_applications(root));

        assert_eq!(cluster.turn(&renewed, 1).phase, KeepingFormerCa);
        assert!(cluster.lets_in(&first) && cluster.lets_in(&second) && !cluster.lets_in(&sibling));
        cluster.turn(&renewed, 31);
        assert!(!cluster.lets_in(&first) && cluster.lets_in(&second));
        assert_eq!(cluster.gives_applications(&company), std::ptr::eq(root, &raw const company));
    }
}

#[test]
fn the_end_of_a_root_is_reported_although_only_applications_trust_it() {
    let company = Ca::new_with("company", |params| params.not_after = date_time_ymd(2030, 1, 1));
    let mut cluster = Cluster::new(Defaults::Safe);
    cluster.turn(&issuer(&company.issue_ca("own"), &[&company]), 0);

    let first = cluster.stored.next_expiry().unwrap();
    assert_eq!((first.subject, &*first.at_text()), (Expiring::Ca, "2030-01-01T00:00:00Z"));
}
