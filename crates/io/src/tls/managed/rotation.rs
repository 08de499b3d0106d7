//! Decides which certificates and CAs the members get next. Three rules cover a renewal, a new CA,
//! a lost CA key and a change of the issuer:
//!
//! 1. The issuer's CAs are added to the trusted ones at once.
//! 2. A certificate that works is replaced only by one that every member would accept.
//! 3. A former CA is removed when no member has needed it for `formerCaDays`.
//!
//! The issuer's CAs are those that have signed its certificates. The root above an intermediate CA is
//! not among them, because every other CA below that root could then issue `root`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use quorate_types::Timestamp;
use quorate_types::tls::{CA_FILE, PeerRules, TlsReport};
use rustls::pki_types::CertificateDer;

use super::bundle::{Leaf, to_pem};
use super::{
    Authority, Bundle, BundleName, Bundles, CERTIFICATE_FILE, CertificateError, DAY, KEY_FILE,
    Purpose,
};
use crate::tls::certificate::{CertificateFields, fingerprint, format_time};

/// The file in the members' bundle that says since which second each former CA is unused.
pub(super) const FORMER_CAS_FILE: &str = "former-cas.json";

/// Where new certificates come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// The cluster's own CA.
    Own {
        /// The fingerprint of a CA that a person has asked to replace.
        replaces: Option<String>,
    },
    /// The cluster's own CA on several hosts. Only a person replaces it, because all hosts need the
    /// same one.
    Shared(Bundle),
    /// Somebody else. Each bundle comes with a phrase that names it in errors.
    External(BTreeMap<Purpose, (String, Bundle)>),
    /// The same for the certificates of an adopted etcd, which may have any common names.
    Adopted(BTreeMap<Purpose, (String, Bundle)>),
    /// Nobody, so the stored certificates stay.
    Stored,
}

/// Which certificates a cluster needs, and what its members have loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateRequest {
    /// The hosts of the members, which may be wildcards.
    pub member_hosts: BTreeSet<String>,
    /// The further names that the spec gives to the client ports.
    pub names: Vec<String>,
    /// Further names of the client ports that certificates of another issuer may lack.
    pub optional_names: Vec<String>,
    /// The users that get a certificate.
    pub users: Vec<String>,
    /// How long a former CA is still trusted.
    pub former_ca_days: u32,
    /// The report of each running node that uses TLS; `None` if it is unknown. Stopped nodes are
    /// left out, because they read the files when they start.
    pub loaded: Vec<Option<TlsReport>>,
    /// [`Reconciled::ca_in_use`] of each other host that keeps certificates of its own, with an
    /// empty text for one that is still changing them; `None` if that is unknown.
    pub other_hosts: Vec<Option<String>>,
    /// Whether no member uses the stored certificates, so that a former CA is dropped at once. It
    /// may be one that was created by mistake.
    pub is_unused: bool,
    /// What peers are known by, unless that is their common name.
    pub peer_rules: Option<PeerRules>,
    /// Whether the members trust every CA in another issuer's `ca.crt`, and not only those that have
    /// signed its certificates.
    pub trusts_all_given_cas: bool,
}

impl CertificateRequest {
    /// All certificates that the cluster gets.
    pub fn purposes(&self) -> Vec<Purpose> {
        let fixed = [Purpose::Server, Purpose::Peer, Purpose::Root, Purpose::Client];
        fixed.into_iter().chain(self.users.iter().cloned().map(Purpose::User)).collect()
    }

    /// The bundles that [`reconcile`] has to be given, if they exist.
    pub fn bundle_names(&self) -> BTreeSet<BundleName> {
        self.purposes().iter().map(|it| it.location().0).chain([BundleName::Ca]).collect()
    }

    /// The hosts for which a certificate is issued.
    pub fn hosts(&self, purpose: &Purpose) -> BTreeSet<String> {
        let optional = self.optional_names.iter().filter(|_| *purpose == Purpose::Server);
        let canonical = |host: &String| match host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
        };
        self.required_hosts(purpose).into_iter().chain(optional).map(canonical).collect()
    }

    fn required_hosts(&self, purpose: &Purpose) -> Vec<&String> {
        let members = self.member_hosts.iter().filter(|_| purpose.is_for_port());
        members.chain(self.names.iter().filter(|_| *purpose == Purpose::Server)).collect()
    }

    /// Whether every running node reports this. `if_unknown` counts for one without a report.
    fn all_report(&self, if_unknown: bool, holds: &dyn Fn(&TlsReport) -> bool) -> bool {
        self.loaded.iter().all(|it| it.as_ref().map_or(if_unknown, holds))
    }

    fn all_trust(&self, ca: &[u8], if_unknown: bool) -> bool {
        let ca = fingerprint(ca);
        self.all_report(if_unknown, &|it| it.cas.as_ref().is_none_or(|cas| cas.contains(&ca)))
    }
}

/// How far a change of certificates has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationPhase {
    /// Not all members have loaded the issuer's CA.
    TrustingNewCa,
    /// Not all members have loaded the new certificates.
    ReplacingCertificates,
    /// A former CA is still trusted, for the sake of clients.
    KeepingFormerCa,
    /// Some members still trust a CA that was removed.
    RemovingFormerCa,
    /// Nothing changes.
    Settled,
}

/// The result of [`reconcile`].
#[derive(Debug)]
pub struct Reconciled {
    /// All bundles as they are to be stored.
    pub bundles: Bundles,
    /// What happens once they are.
    pub phase: RotationPhase,
    /// The fingerprint of the issuing CA.
    pub ca: Option<String>,
    /// The same, once the running nodes present the certificates of these bundles and no others.
    pub ca_in_use: Option<String>,
    /// The name of a CA that is trusted only because of [`CertificateRequest::trusts_all_given_cas`].
    pub further_ca: Option<String>,
}

/// What the issuer has: its CAs, and the certificates that differ from the stored ones.
#[derive(Default)]
struct Offer {
    /// Those that the members are to trust.
    cas: Vec<CertificateDer<'static>>,
    /// Those in `ca.crt` that have signed none of the certificates, such as the root.
    further_cas: Vec<CertificateDer<'static>>,
    leaves: BTreeMap<Purpose, Leaf>,
}

/// Returns the bundles that follow on the `stored` ones. `now` is the time since the Unix epoch.
///
/// # Errors
///
/// The issuer's certificates cannot be used. The stored bundles should then stay as they are.
pub fn reconcile(
    stored: &Bundles,
    issuer: &Issuer,
    request: &CertificateRequest,
    now: Duration,
) -> Result<Reconciled, CertificateError> {
    let mut bundles = stored.clone();
    let offer = match issuer {
        Issuer::Own { replaces } => {
            let authority = renew_authority(&mut bundles, replaces.as_deref(), now)?;
            issue_due(&authority, &bundles, request, now)?
        }
        Issuer::Shared(ca) => {
            bundles.0.insert(BundleName::Ca, ca.clone());
            issue_due(&Authority::read(ca)?, &bundles, request, now)?
        }
        Issuer::External(given) => {
            check_external(stored, given, request, now, |bundle, purpose| {
                let leaf = checked_leaf(bundle, purpose, request, now)?;
                leaf.check_common_name(purpose).map(|()| leaf)
            })?
        }
        Issuer::Adopted(given) => {
            check_external(stored, given, request, now, |bundle, purpose| {
                let leaf = checked_leaf(bundle, purpose, request, now)?;
                let rules = request.peer_rules.as_ref().filter(|_| *purpose == Purpose::Peer);
                rules.map_or(Ok(()), |rules| leaf.check_peer_rules(rules)).map(|()| leaf)
            })?
        }
        Issuer::Stored => Offer { cas: stored.trusted_cas(), ..Offer::default() },
    };
    bundles.set_peer_rules(request.peer_rules.as_ref());
    let mut cas = if request.is_unused { Vec::new() } else { stored.trusted_cas() };
    add_missing(&mut cas, offer.cas.clone());
    let mut is_any_held_back = false;
    for (purpose, leaf) in &offer.leaves {
        if may_replace(stored.leaf(purpose), leaf, purpose, &cas, request, now) {
            let (name, files) = purpose.location();
            bundles.0.entry(name).or_default().set_leaf(files, leaf);
        } else {
            is_any_held_back = true;
        }
    }
    // A node without a report matters only while a former CA could be taken from it.
    let if_unknown = cas.iter().all(|it| offer.cas.contains(it));
    let served = [Purpose::Server, Purpose::Peer].map(|it| bundles.leaf(&it));
    let served = served.iter().flatten().map(|it| fingerprint(&it.chain()[0])).collect();
    let ca = offer.cas.first().map(|it| fingerprint(it));
    let are_loaded = request.all_report(if_unknown, &|it| it.certificates.is_subset(&served));
    let ca_in_use = ca.clone().filter(|_| are_loaded && !is_any_held_back);
    let has_followed =
        |host: &Option<String>| if host.is_some() { *host == ca } else { if_unknown };
    let phase = if is_any_held_back || !offer.cas.iter().all(|it| request.all_trust(it, if_unknown))
    {
        RotationPhase::TrustingNewCa
    } else if are_loaded && request.other_hosts.iter().all(has_followed) {
        let members = bundles.0.entry(BundleName::Members).or_default();
        retire_former_cas(members, &mut cas, &offer, request, now)
    } else {
        RotationPhase::ReplacingCertificates
    };

    let application_cas = cas_for_applications(stored, &cas, &offer, phase);
    for purpose in request.purposes() {
        let is_application = matches!(purpose, Purpose::Client | Purpose::User(_));
        let bundle = bundles.0.entry(purpose.location().0).or_default();
        let text = to_pem(if is_application { &application_cas } else { &cas });
        bundle.add_file(CA_FILE, text.as_bytes());
    }

    let further_ca = offer.further_cas.iter().find(|ca| offer.cas.contains(ca));
    let further_ca = further_ca.and_then(|ca| Some(CertificateFields::parse(ca).ok()?.label()));
    Ok(Reconciled { bundles, phase, ca, ca_in_use, further_ca })
}

/// The CAs by which applications verify the members. They include the roots that the members do not
/// trust, because OpenSSL accepts no chain that ends at an intermediate CA.
fn cas_for_applications(
    stored: &Bundles,
    trusted: &[CertificateDer<'static>],
    offer: &Offer,
    phase: RotationPhase,
) -> Vec<CertificateDer<'static>> {
    let mut roots = offer.further_cas.clone();
    // A member may still present a certificate below a former root.
    if matches!(phase, RotationPhase::TrustingNewCa | RotationPhase::ReplacingCertificates) {
        add_missing(&mut roots, stored.roots_of_applications());
    }

    roots.retain(|root| !trusted.contains(root));
    roots.extend_from_slice(trusted);
    roots
}

fn add_missing(all: &mut Vec<CertificateDer<'static>>, more: Vec<CertificateDer<'static>>) {
    for certificate in more {
        if !all.contains(&certificate) {
            all.push(certificate);
        }
    }
}

/// Whether `new` can take the place of `present` without cutting anybody off.
fn may_replace(
    present: Option<Leaf>,
    new: &Leaf,
    purpose: &Purpose,
    cas: &[CertificateDer<'static>],
    request: &CertificateRequest,
    now: Duration,
) -> bool {
    let Some(present) = present.filter(|it| it.verify(purpose, cas, now).is_ok()) else {
        return true;
    };
    // A node without a report is assumed to trust the oldest CA that accepts the present
    // certificate. Otherwise one lost machine would keep all certificates from being renewed.
    let in_use =
        cas.iter().find(|ca| present.verify(purpose, std::slice::from_ref(ca), now).is_ok());
    let common = cas.iter().filter(|ca| request.all_trust(ca, in_use == Some(ca)));
    new.verify(purpose, &common.cloned().collect::<Vec<_>>(), now).is_ok()
}

/// Notes since when each former CA is unused, and removes those from `cas` whose time is over.
fn retire_former_cas(
    members: &mut Bundle,
    cas: &mut Vec<CertificateDer<'static>>,
    offer: &Offer,
    request: &CertificateRequest,
    now: Duration,
) -> RotationPhase {
    // If the note cannot be read, the time starts over.
    let noted = members.0.get(FORMER_CAS_FILE).and_then(|it| serde_json::from_str(it).ok());
    let noted: BTreeMap<String, u64> = noted.unwrap_or_default();
    let mut kept = BTreeMap::new();
    cas.retain(|ca| {
        if offer.cas.contains(ca) {
            return true;
        }
        let note = |key: String| {
            let since = noted.get(&key).copied().unwrap_or(now.as_secs());
            (key, since)
        };
        let mut notes = vec![note(fingerprint(ca))];
        // While the noted time lies in the future, the days count from when that was noticed. It is
        // not overwritten, because the present clock may be the wrong one (safety 8).
        let time = |seconds: u64| Timestamp(seconds.saturating_mul(1000));
        if time(notes[0].1).is_in_future(time(now.as_secs())) {
            notes.push(note(format!("{}-noticed", fingerprint(ca))));
        }
        let since = Duration::from_secs(notes[notes.len() - 1].1);
        let is_kept = now.saturating_sub(since) < DAY * request.former_ca_days;
        kept.extend(notes.into_iter().filter(|_| is_kept));
        is_kept
    });
    if kept != noted {
        members.add_file(FORMER_CAS_FILE, serde_json::json!(kept).to_string().as_bytes());
    }
    let trusted = cas.iter().map(|it| fingerprint(it)).collect();
    if !request.all_report(true, &|it| it.cas.as_ref().is_none_or(|cas| cas.is_subset(&trusted))) {
        RotationPhase::RemovingFormerCa
    } else if kept.is_empty() {
        RotationPhase::Settled
    } else {
        RotationPhase::KeepingFormerCa
    }
}

/// Returns the cluster's CA, and creates one in `bundles` if that is due.
fn renew_authority(
    bundles: &mut Bundles,
    replaces: Option<&str>,
    now: Duration,
) -> Result<Authority, CertificateError> {
    // A clock that was years ahead has left a CA that is not valid yet, beside one that is.
    let is_valid = |it: CertificateFields| (it.not_before..it.not_after).contains(&now);
    let is_clock_plausible =
        bundles.trusted_cas().iter().any(|it| CertificateFields::parse(it).is_ok_and(is_valid));
    let is_due =
        |it: &Authority| it.is_due(now) || now < it.fields.not_before && is_clock_plausible;
    match Authority::of(bundles)? {
        Some(it) if !is_due(&it) && replaces != Some(&it.fingerprint()) => Ok(it),
        former => {
            let bundle = Authority::create(former.as_ref(), now)?;
            bundles.0.insert(BundleName::Ca, bundle.clone());
            Authority::read(&bundle)
        }
    }
}

/// Issues the certificates that are due.
fn issue_due(
    authority: &Authority,
    bundles: &Bundles,
    request: &CertificateRequest,
    now: Duration,
) -> Result<Offer, CertificateError> {
    if now < authority.fields.not_before {
        let time = format_time(authority.fields.not_before.as_secs());
        let fix = "correct this machine's clock, or rotate the CA if the clock is right";
        return Err(CertificateError(format!("the CA is not valid before {time}; {fix}")));
    }
    let mut offer = Offer { cas: vec![authority.certificate.clone()], ..Offer::default() };
    for purpose in request.purposes() {
        let hosts = request.hosts(&purpose);
        let is_current = bundles.leaf(&purpose).is_some_and(|it| {
            it.verify(&purpose, &offer.cas, now).is_ok()
                && !Authority::is_leaf_due(&it, now)
                && it.pair.fields.common_name() == purpose.common_name().unwrap_or_default()
                && BTreeSet::from_iter(it.pair.fields.hosts()) == hosts
        });
        if !is_current {
            let issued = authority.issue(&purpose, &hosts, None, bundles, now)?;
            let leaf = checked_leaf(&issued, &purpose, request, now)
                .map_err(|why| CertificateError(format!("the cluster's CA: {why}")))?;
            offer.leaves.insert(purpose, leaf);
        }
    }
    Ok(offer)
}

fn check_external(
    stored: &Bundles,
    given: &BTreeMap<Purpose, (String, Bundle)>,
    request: &CertificateRequest,
    now: Duration,
    read_leaf: impl Fn(&Bundle, &Purpose) -> Result<Leaf, String>,
) -> Result<Offer, CertificateError> {
    let mut offer = Offer::default();
    let (mut given_cas, mut signers) = (Vec::new(), Vec::new());
    for (purpose, (origin, bundle)) in given {
        let error = |why| CertificateError(format!("{origin}: {why}"));
        let leaf = read_leaf(bundle, purpose).map_err(error)?;
        let cas = bundle.cas().map_err(error)?;
        add_missing(&mut signers, leaf.find_signers(purpose, &cas, now));
        add_missing(&mut given_cas, cas);
        if stored.leaf(purpose).is_none_or(|it| it.chain() != leaf.chain()) {
            offer.leaves.insert(purpose.clone(), leaf);
        }
    }

    offer.further_cas = given_cas.iter().filter(|ca| !signers.contains(ca)).cloned().collect();
    offer.cas = if request.trusts_all_given_cas { given_cas } else { signers };
    Ok(offer)
}

/// The certificate in an issuer's bundle, if it can serve this purpose under any common name.
fn checked_leaf(
    bundle: &Bundle,
    purpose: &Purpose,
    request: &CertificateRequest,
    now: Duration,
) -> Result<Leaf, String> {
    let leaf = bundle.leaf([CERTIFICATE_FILE, KEY_FILE])?;
    leaf.verify(purpose, &bundle.cas()?, now).map_err(|why| {
        format!("{why}; give a valid {CERTIFICATE_FILE} together with its CA in {CA_FILE}")
    })?;
    if let Some(host) =
        request.required_hosts(purpose).into_iter().find(|it| !leaf.pair.fields.is_valid_for(it))
    {
        return Err(format!(
            "the certificate is not valid for {host}; add that to its subject alternative names"
        ));
    }
    Ok(leaf)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_ca_that_was_noted_in_the_future_is_kept_for_its_days_and_no_longer() {
        let request = CertificateRequest { former_ca_days: 30, ..CertificateRequest::default() };
        let kept_on = |days: &[u32]| {
            let (mut members, mut cas) = (Bundle::default(), vec![CertificateDer::from(vec![1])]);
            for day in days {
                retire_former_cas(&mut members, &mut cas, &Offer::default(), &request, DAY * *day);
            }
            !cas.is_empty()
        };
        assert!(kept_on(&[900, 100, 129]) && !kept_on(&[900, 100, 129, 130]));
        // Here it is the clock of day 100 that is wrong.
        assert!(kept_on(&[900, 100, 929]) && !kept_on(&[900, 100, 930]));
    }

    #[test]
    fn a_ca_from_the_future_does_not_supersede_its_successor() {
        let create = |former, day| Authority::read(&Authority::create(former, DAY * day).unwrap());
        let first = create(None, 100).unwrap();
        let misdated = create(Some(&first), 900).unwrap();
        let successor = create(Some(&misdated), 110).unwrap();
        assert!(misdated.supersedes(&first) && !misdated.supersedes(&successor));
    }
}
