//! When a cluster's certificates and CAs expire, and from when on that is reported.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use super::bundle::Leaf;
use super::{Bundles, Purpose};
use crate::tls::certificate::{CertificateFields, format_time};

/// The end of a certificate or of a CA. Times are since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The last second in which it is accepted.
    pub at: Duration,
    /// What expires.
    pub subject: Expiring,
    /// From when on that is reported.
    pub renew_by: Duration,
}

/// What an [`Expiry`] is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiring {
    /// A trusted CA that the members or the reconciler depend on.
    Ca,
    /// A certificate of theirs, or an intermediate CA.
    Certificate,
    /// A trusted CA that only clients can depend on.
    FormerCa,
}

impl Expiry {
    fn of(subject: Expiring, fields: &CertificateFields) -> Expiry {
        Expiry { at: fields.not_after, subject, renew_by: fields.renew_by() }
    }

    /// [`Expiry::at`] as in RFC 3339.
    pub fn at_text(&self) -> String {
        format_time(self.at.as_secs())
    }

    /// [`Expiry::renew_by`] as in RFC 3339.
    pub fn renew_by_text(&self) -> String {
        format_time(self.renew_by.as_secs())
    }
}

impl Bundles {
    /// The expiries of the certificates of the members and of root, and of the trusted CAs, with the
    /// first one first.
    pub fn expiries(&self) -> BTreeSet<Expiry> {
        let cas = self.trusted_cas();
        let (mut all, mut needed) = (BTreeSet::new(), Vec::new());
        for purpose in [Purpose::Server, Purpose::Peer, Purpose::Root] {
            let Some(leaf) = self.leaf(&purpose) else { continue };
            let Some(end) = leaf.last_valid_second(&purpose, &cas) else { continue };
            let last_links = parse_each(leaf.chain()).filter(|it| it.not_after == end);
            all.extend(last_links.map(|it| Expiry::of(Expiring::Certificate, &it)));
            // Through a cross-signed certificate, former CAs accept it too.
            let accepts = |ca: &&CertificateDer<'static>| {
                leaf.verify(&purpose, std::slice::from_ref(*ca), end).is_ok()
            };
            let end_of = |ca: &&CertificateDer<'static>| {
                CertificateFields::parse(ca).ok().map(|it| it.not_after)
            };
            needed.extend(cas.iter().filter(accepts).max_by_key(end_of));
        }
        for ca in &cas {
            let subject = if needed.contains(&ca) { Expiring::Ca } else { Expiring::FormerCa };
            all.extend(CertificateFields::parse(ca).ok().map(|it| Expiry::of(subject, &it)));
        }
        all.extend(self.expiry_of_untrusted_root());
        all
    }

    /// The end of the root by which applications verify the members, if the members trust only an
    /// intermediate CA below it. That CA may outlast it.
    fn expiry_of_untrusted_root(&self) -> Option<Expiry> {
        let server = self.leaf(&Purpose::Server)?;
        let roots = self.roots_of_applications();
        let accepting = roots.iter().filter(|root| {
            server.last_valid_second(&Purpose::Server, std::slice::from_ref(root)).is_some()
        });
        let expiries = accepting.filter_map(|root| CertificateFields::parse(root).ok());
        expiries.map(|root| Expiry::of(Expiring::Ca, &root)).max()
    }

    /// The first expiry that the members depend on.
    pub fn next_expiry(&self) -> Option<Expiry> {
        self.expiries().into_iter().find(|it| it.subject != Expiring::FormerCa)
    }
}

impl Leaf {
    /// An intermediate CA or the root may expire before the certificate does.
    fn last_valid_second(
        &self,
        purpose: &Purpose,
        cas: &[CertificateDer<'static>],
    ) -> Option<Duration> {
        let all = parse_each(self.chain()).chain(parse_each(cas));
        let ends: BTreeSet<_> = all.map(|it| it.not_after).collect();
        ends.into_iter().rev().find(|end| self.verify(purpose, cas, *end).is_ok())
    }
}

fn parse_each(all: &[CertificateDer<'static>]) -> impl Iterator<Item = CertificateFields> {
    all.iter().filter_map(|it| CertificateFields::parse(it).ok())
}
