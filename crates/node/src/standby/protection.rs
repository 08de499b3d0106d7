//! Keeps a standby from serving those whom its source refuses (safety 52).
//!
//! No call tells how an etcd is set up, so each member tries whether the source answers without a certificate. A new
//! standby that is more open copies nothing. One that has keys already closes what it can, and reports the rest.

use std::time::Duration;

use quorate_client::ClientError;
use quorate_cluster::render::NodeConfig;
use quorate_cluster::tls::{CertificateCheck, with_scheme};
use quorate_cluster::{Fault, FixedBy};
use quorate_engine::apply::moves::MoveState;
use tokio::time::sleep;

use super::job::Job;
use super::source::{SourceCluster, SourceMember};
use super::{Result, Standby, TICK, fail};
use crate::listen_urls;

/// How often a source is examined that needs no certificate.
const OPEN_INTERVAL: Duration = Duration::from_secs(10);
/// The same for one that does, and that logs each connection which it refuses.
const CLOSED_INTERVAL: Duration = Duration::from_mins(10);
/// The longest pause while relayed clients cannot verify the source, so that a repair is noticed.
const NAMES_INTERVAL: Duration = Duration::from_mins(1);
/// A refusal can look like a broken connection, so a single one proves nothing.
const ATTEMPTS: usize = 2;

const FIX: &str = "require certificates of clients and peers in spec.tls, as `tls: {}` does, or set spec.standby.allowWeakerProtection";

/// How the source keeps strangers out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protection {
    requires_certificates: bool,
    has_auth: bool,
    /// Whether its members talk over TLS only. Their ports cannot be tried, so this counts as protection if
    /// the client ports have any.
    has_peer_tls: bool,
}

/// How this member's own ports do.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnPorts {
    pub(super) clients: CertificateCheck,
    peers: CertificateCheck,
}

impl OwnPorts {
    pub(super) fn of(config: &NodeConfig) -> OwnPorts {
        let is_set =
            |name| config.extra.get(name).is_some_and(|it| !matches!(it.as_str(), "" | "false"));
        let check = |urls: &[String], ca_file, is_optional: bool| {
            let has_scheme = |scheme| urls.iter().any(|it| it.starts_with(scheme));
            if !is_set(ca_file) || !has_scheme("https://") {
                CertificateCheck::None
            } else if is_optional || has_scheme("http://") {
                CertificateCheck::Optional
            } else {
                CertificateCheck::Required
            }
        };
        let mut client_urls = listen_urls::extra_urls(config, listen_urls::HTTP_URLS_SETTING);
        client_urls.extend_from_slice(&config.listen_client_urls);
        OwnPorts {
            clients: check(&client_urls, "trusted-ca-file", is_set("client-cert-optional")),
            peers: check(&config.listen_peer_urls, "peer-trusted-ca-file", false),
        }
    }
}

/// A kind of port on which the standby asks for less than its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gap {
    Clients,
    Peers,
}

impl SourceCluster {
    /// Until the source has answered, its credentials are the evidence, so that a restart opens nothing.
    pub(super) fn requires_certificates(&self) -> bool {
        self.protection.lock().map_or(self.presumes_certificates, |it| it.requires_certificates)
    }

    /// Whether clients without a certificate can connect to this member, and have to be refused.
    pub(super) fn needs_guard(&self) -> bool {
        !self.options.allows_weaker_protection
            && self.options.ports.clients != CertificateCheck::Required
            && self.requires_certificates()
    }

    fn find_gap(&self) -> Option<Gap> {
        let (found, options) = ((*self.protection.lock())?, &self.options);
        let is_open = |check| check != CertificateCheck::Required;
        if options.allows_weaker_protection {
            None
        } else if found.has_peer_tls
            && is_open(options.ports.peers)
            // With no certificates at all, the client ports are the easier way in.
            && !(found.requires_certificates && options.ports.clients == CertificateCheck::None)
        {
            Some(Gap::Peers)
        } else {
            (found.requires_certificates && is_open(options.ports.clients)).then_some(Gap::Clients)
        }
    }

    async fn examine(&self, member: &SourceMember) -> Result<Protection> {
        let SourceMember { client, url, .. } = member;
        let requires_certificates = self.refuses_strangers(member).await?;
        let has_auth = client.is_auth_enabled(url).await?;
        let has_peer_tls = (requires_certificates || has_auth) && {
            let members = client.local_members(url).await?.members;
            members.iter().flat_map(|it| &it.peer_urls).all(|it| listen_urls::is_https(it))
        };
        let found = Protection { requires_certificates, has_auth, has_peer_tls };
        *self.protection.lock() = Some(found);
        Ok(found)
    }

    async fn refuses_strangers(&self, member: &SourceMember) -> Result<bool> {
        if !listen_urls::is_https(&member.url) || !self.options.has_certificate() {
            return Ok(false);
        }
        let stranger = self.options.new_client_without_credentials()?;
        for _ in 0..ATTEMPTS {
            for url in [&member.url, &with_scheme(&member.url, false)] {
                // A member that asks for a login has accepted the connection.
                if let Ok(_) | Err(ClientError::Refused { .. }) = stranger.status(url).await {
                    return Ok(false);
                }
            }
            // This shows that the member has not just been down.
            member.current_status().await?;
        }
        Ok(true)
    }
}

impl Standby {
    /// Every member does this for itself, because each has ports to guard.
    pub(super) async fn examine_regularly(&self, source: &SourceCluster) {
        loop {
            let mut pause = 2 * TICK;
            if self.state().is_standby() {
                source.survey(&self.node).await;
                // The leader's job reports why the source does not answer.
                if let Some(member) = source.best_member()
                    && let Ok(found) = source.examine(&member).await
                {
                    pause =
                        if found.requires_certificates { CLOSED_INTERVAL } else { OPEN_INTERVAL };
                    self.update_treatment();
                    if source.compare_names(&member).await.is_some() {
                        pause = pause.min(NAMES_INTERVAL);
                    }
                }
            }
            sleep(pause).await;
        }
    }

    /// What a stranger can do here and not at the source, and how to end that.
    pub(super) fn describe_exposure(&self, state: &MoveState) -> Option<Fault> {
        let is_paired = state.pairing.source != 0 && !state.is_handed_over;
        let source = self.source.as_ref().filter(|_| is_paired)?;
        let what = match (source.find_gap()?, source.options.ports.clients) {
            (Gap::Peers, _) => {
                "the source's members use TLS, but anybody who reaches a peer port here can act as a member and get all keys"
            }
            (Gap::Clients, _) if !state.is_standby() => {
                "the former source required client certificates, and this cluster serves clients without one"
            }
            (Gap::Clients, CertificateCheck::None) => {
                "the source requires client certificates, but anybody who reaches this cluster can get all keys with `quorate snapshot save`"
            }
            (Gap::Clients, _) => {
                "the source requires client certificates, and this cluster cannot be promoted while its own ports do not"
            }
        };
        Some(Fault::new(what, FIX).fixed_by(FixedBy::EditingSpec))
    }
}

impl Job {
    /// Fails if a copy would be more open than the source.
    pub(super) async fn check_protection(&self, member: &SourceMember) -> Result {
        let Some(source) = &self.source else { return Ok(()) };
        // A known gap is not looked for again at each try, and a stale finding never lets a copy begin.
        if source.find_gap().is_none() && !source.options.allows_weaker_protection {
            source.examine(member).await?;
        }
        let what = match source.find_gap() {
            None => return Ok(()),
            Some(Gap::Clients) => "the source requires client certificates",
            Some(Gap::Peers) => "the source's members use TLS",
        };
        fail(format!("nothing is copied, because {what} and this cluster is more open; {FIX}"))
    }

    /// Fails if a promotion would let in the clients that only a standby refuses.
    pub(super) fn check_promotion_opens_nothing(&self) -> Result {
        if !self.source.as_ref().is_some_and(|source| source.needs_guard()) {
            return Ok(());
        }
        fail(format!(
            "the promotion would let in clients without a certificate, which the source refuses; {FIX}"
        ))
    }

    /// As [`Job::check_later_auth`], by asking now. A source with Quorate's engine ends the former watch when it
    /// enables authentication.
    pub(super) async fn check_auth_before_watch(&self, member: &SourceMember) -> Result {
        self.check_later_auth()?;
        let options = self.source.as_ref().map(|it| &it.options);
        if options.is_some_and(|it| !it.has_certificate_users && !it.allows_weaker_protection) {
            self.check_may_have_auth(member.client.is_auth_enabled(&member.url).await?)?;
        }
        Ok(())
    }

    /// Fails once the source has enabled authentication that the standby cannot take over. Its later writes are
    /// not for everybody.
    pub(super) fn check_later_auth(&self) -> Result {
        let source = self.source.as_ref().filter(|it| !it.options.allows_weaker_protection);
        let found = source.and_then(|it| *it.protection.lock());
        self.check_may_have_auth(found.is_some_and(|it| it.has_auth))
    }
}
