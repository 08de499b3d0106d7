//! What the executors share about a cluster's certificates: the connections that they make with
//! them, and what they report of them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::peer::PeerClient;
use quorate_cluster::Wanted;
use quorate_cluster::spec::ClusterSpec;
use quorate_cluster::tls::{TlsMode, TlsStage, TlsStatus};
use quorate_io::clock::Clock;
use quorate_io::tls::Tls;
use quorate_io::tls::managed::{
    self, Bundles, CertificateError, CertificateRequest, Issuer, Purpose, Reconciled, RotationPhase,
};
use quorate_plan::{Step, StopReason};

use crate::Outcome;
use crate::auth::CERTIFICATES_NEEDED;

/// How long a pause keeps a former CA trusted.
const MAX_PAUSE_DAYS: u32 = 3650;
/// A certificate that expires within this time is reported as a problem.
const EXPIRY_NOTICE: Duration = Duration::from_hours(21 * 24);

/// The certificates of a cluster as they were last read or written.
#[derive(Debug, Default)]
pub struct Certificates {
    /// The stored certificates and keys.
    pub bundles: Bundles,
    /// The fingerprints of the CAs that the members are to trust.
    pub cas: BTreeSet<String>,
    /// For the client ports, as the user root.
    pub root: Tls,
    /// Calls the peer ports with them.
    pub peer_client: PeerClient,
    next_expiry: Option<(Duration, String)>,
    /// The phase and the issuing CA after the last attempt to reconcile them, or why it failed.
    pub outcome: Option<Result<(RotationPhase, Option<String>), String>>,
}

impl Certificates {
    /// Uses these bundles from now on. Returns whether they differ from the former ones.
    pub fn replace(&mut self, bundles: Bundles, server_name: Option<String>) -> bool {
        if bundles == self.bundles {
            return false;
        }
        // If a bundle is missing or damaged, the former certificates are the best that there is.
        if let Ok(root) = bundles.connector(&Purpose::Root, server_name.clone()) {
            self.root = root;
        }
        if let Ok(peer) = bundles.connector(&Purpose::Peer, server_name) {
            self.peer_client = PeerClient::new(peer);
        }
        (self.cas, self.next_expiry) = (bundles.ca_fingerprints(), bundles.next_expiry());
        self.bundles = bundles;
        true
    }

    /// Why the certificates are not as the spec wants them.
    pub fn error(&self) -> Option<&String> {
        self.outcome.as_ref()?.as_ref().err()
    }

    /// Whether members may be founded with `goal`, or be moved towards it.
    pub fn allow(&self, goal: &TlsStage) -> bool {
        !goal.uses_tls() || matches!(self.outcome, Some(Ok(_)))
    }

    /// Why a member would be cut off if it were started now with the stored certificates.
    pub fn find_unusable(&self, wanted: &Wanted) -> Option<String> {
        find_unusable(&self.bundles, &wanted.options.tls.as_ref()?.stage, unix_time())
    }

    /// Refuses a restart while the certificates are unusable, here or `elsewhere` (safety 14). A
    /// running member may have older connections, or the rules of an earlier release.
    pub fn refuse_restart(
        &self,
        wanted: &Wanted,
        step: &Step,
        elsewhere: Option<String>,
    ) -> Option<Outcome> {
        if !matches!(step, Step::Stop { why: StopReason::Restart, .. })
            || wanted.options.tls.is_none()
        {
            return None;
        }
        self.bundles.log_ca_warnings(unix_time());
        let why = self.find_unusable(wanted).or(elsewhere)?;
        Some(Outcome::NotNow(format!("no member is restarted while {why}")))
    }

    /// Whether nothing is expected to change soon.
    pub fn are_settled(&self) -> bool {
        use RotationPhase::{KeepingFormerCa, Settled};
        matches!(self.outcome, None | Some(Ok((KeepingFormerCa | Settled, _))))
    }

    /// Fills in all of `status` but its stages and the plain-text clients. `is_held_for_auth` is for
    /// authentication that the spec does not mention, and so will not disable.
    pub fn report(&self, status: &mut TlsStatus, goal: &TlsStage, is_held_for_auth: bool) {
        status.phase = match &self.outcome {
            Some(Err(_)) => "Blocked".to_owned(),
            _ if !status.has_reached(goal) => TlsStatus::MOVING.to_owned(),
            Some(Ok((phase, _))) => format!("{phase:?}"),
            None => "Settled".to_owned(),
        };
        match &self.outcome {
            Some(Ok((_, ca))) => status.ca.clone_from(ca),
            Some(Err(_)) => {}
            None => status.ca = None,
        }
        let expiry = self.next_expiry.as_ref().filter(|_| status.uses_tls());
        status.next_expiry = expiry.map(|(_, text)| text.clone());
        let soon = expiry.filter(|(at, _)| *at < unix_time() + EXPIRY_NOTICE);
        let soon = soon.map(|(time, at)| {
            if self.bundles.has_ca_that_expires_at(*time) {
                format!("the CA expires at {at}; have the clients trust a new one, give it to the issuer in spec.tls, and then renew the clients' certificates")
            } else {
                format!("a certificate or an intermediate CA expires at {at}; renew it at the issuer in spec.tls")
            }
        });
        let error = self.error().map(|error| {
            match find_unusable(&self.bundles, &status.stage, unix_time()) {
                Some(_) => format!("{error}. No member is restarted until then"),
                None => error.clone(),
            }
        });
        status.problem =
            error.or(is_held_for_auth.then(|| CERTIFICATES_NEEDED.to_owned())).or(soon);
    }
}

/// The part of a request that follows from the spec alone.
pub fn request_for(spec: &ClusterSpec) -> CertificateRequest {
    CertificateRequest {
        names: spec.tls_names().to_vec(),
        // These are for clients on a member's own host, and for forwarded ports.
        optional_names: ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into(),
        users: spec.certificate_users(),
        former_ca_days: spec.former_ca_days(),
        ..CertificateRequest::default()
    }
}

/// The certificates that follow the `known` ones.
///
/// # Errors
///
/// The issuer fails, or the CAs would change during a pause. They do so only if a certificate is about to
/// expire, because that costs the quorum.
pub fn renew(
    known: &Bundles,
    issuer: &Issuer,
    request: &CertificateRequest,
    is_paused: bool,
) -> Result<Reconciled, CertificateError> {
    let mut request = request.clone();
    if is_paused {
        request.former_ca_days = MAX_PAUSE_DAYS;
    }
    let next = managed::reconcile(known, issuer, &request, unix_time())?;
    let can_wait = || known.next_expiry().is_none_or(|it| it.0 > unix_time() + EXPIRY_NOTICE);
    if is_paused && next.bundles.ca_fingerprints() != known.ca_fingerprints() && can_wait() {
        let what = "the change of the CA is held back; end the pause";
        return Err(CertificateError(what.to_owned()));
    }
    Ok(next)
}

/// The time since the Unix epoch.
pub fn unix_time() -> Duration {
    Duration::from_millis(Clock.now().0)
}

/// Why a member that starts in this stage would be cut off from its peers, its clients or the
/// reconciler. Certificates that are not stored yet are no such reason.
pub fn find_unusable(bundles: &Bundles, stage: &TlsStage, now: Duration) -> Option<String> {
    let purposes = [
        (stage.peer != TlsMode::Disabled, Purpose::Peer, "peer"),
        (stage.client != TlsMode::Disabled, Purpose::Server, "server"),
        (stage.client_certificates, Purpose::Root, "root"),
    ];
    purposes.into_iter().filter(|it| it.0).find_map(|(_, purpose, name)| {
        Some(format!("the {name} certificate is unusable: {}", bundles.find_fault(&purpose, now)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_holds_back_a_new_ca_and_lets_no_certificate_expire() {
        let request = CertificateRequest {
            member_hosts: ["host".to_owned()].into(),
            ..request_for(&ClusterSpec::default())
        };
        let own = Issuer::Own { replaces: None };
        for (days, is_renewed, is_held) in [(1, false, true), (65, true, true), (80, true, false)] {
            let then = unix_time().saturating_sub(Duration::from_hours(24 * days));
            let Reconciled { bundles, ca, .. } =
                managed::reconcile(&Bundles::default(), &own, &request, then).unwrap();
            assert_eq!(
                renew(&bundles, &own, &request, true).unwrap().bundles != bundles,
                is_renewed
            );
            assert_eq!(
                renew(&bundles, &Issuer::Own { replaces: ca }, &request, true).is_err(),
                is_held
            );
        }
    }
}
