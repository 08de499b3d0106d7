//! Keeps the certificates of a cluster on Kubernetes current, and finds its stage of TLS.

use std::collections::BTreeSet;

use kube::ResourceExt;
use quorate_cluster::spec::Engine;
use quorate_cluster::tls::{TlsMode, TlsStage, TlsStatus};
use quorate_cluster::{Process, Timestamp};
use quorate_io::clock::Clock;
use quorate_io::tls::managed::{BundleName, Bundles, CertificateRequest, RotationPhase};
use quorate_plan::security::founding_stage;
use quorate_reconcile::certificates::{Certificates, renew, request_for};
use serde_json::json;

use super::build::hex_digest;
use super::raw_observation::{RawObservation, pod_address};
use super::status::{Blocked, ClusterStatus};
use super::supporting_objects::SupportingObject;
use super::tls_secrets::{StoredSecrets, secret_name};
use super::{Notice, PodExecutor, PodsError};

/// On the `EtcdCluster` resource: the fingerprint of a CA that somebody wants to be replaced.
pub const ROTATE_CA_ANNOTATION: &str = "quorate.dev/rotate-ca";
/// On a volume claim: the stage as JSON, for a resource that is created again on its volumes.
pub(super) const STAGE_ANNOTATION: &str = "quorate.dev/tls-stage";
/// On a pod: the mode of its client ports, unless that is `Disabled`.
pub(super) const CLIENT_TLS_ANNOTATION: &str = "quorate.dev/client-tls";
/// On a pod: a digest of the members' Secret. The kubelet updates a mounted Secret at once when the
/// pod changes, and otherwise only after about a minute.
const REFRESH_ANNOTATION: &str = "quorate.dev/certificates";
/// Where a member's pod has the members' Secret.
pub(super) const TLS_DIR: &str = "/etc/quorate/tls";

/// After how long the Secrets are read again. By default, the operator may not watch them.
const RECHECK_MS: u64 = 55_000;
/// The same while certificates change, or a pod may be waiting for its Secret.
const BUSY_RECHECK_MS: u64 = 2_000;

/// What the executor keeps of a cluster's TLS between turns. All of it can be read again.
#[derive(Default)]
pub(super) struct ClusterTls {
    /// `None` if the cluster has never had TLS, and is not to have it.
    pub(super) status: Option<TlsStatus>,
    pub(super) certificates: Certificates,
    /// Whether the members keep their client certificates only because authentication is enabled.
    pub(super) is_held_for_auth: bool,
    /// When the certificates were last reconciled, for which generation and request of a new CA.
    checked: Option<(Timestamp, Option<i64>, Option<String>)>,
    /// The digest of the Certificates of cert-manager that were last applied, and when.
    pub(super) certificates_applied: Option<(String, Timestamp)>,
    /// Whether an Event has said that the server certificate lacks the name of the Service.
    has_reported_missing_name: bool,
}

impl PodExecutor {
    /// The stage in which pods are created.
    pub(super) fn tls_stage(&self) -> TlsStage {
        self.tls.status.as_ref().map(|it| it.stage.clone()).unwrap_or_default()
    }

    /// The URLs of the Service for clients that work on every member, also between two stages.
    pub(super) fn client_endpoints(&self) -> Vec<String> {
        // Its name would lead clients to somebody else's pods.
        if self.problems.taken_names.contains_key(&SupportingObject::ClientService) {
            return Vec::new();
        }
        let present = self.tls_stage().client;
        let previous = self.tls.status.as_ref().and_then(|it| it.previous_stage.as_ref());
        let modes = [present, previous.map_or(present, |it| it.client)];
        [(true, TlsMode::Disabled), (false, TlsMode::Required)]
            .into_iter()
            .filter(|(_, refusing_mode)| !modes.contains(refusing_mode))
            .map(|(has_tls, _)| self.names.client_url(&self.object.spec, has_tls))
            .collect()
    }

    /// The stage that the spec asks for. Without `spec.tls`, a cluster that was founded in plain text
    /// stays so. A new one gets as much TLS as its clients do not notice, unless it names an image of
    /// its own, which may be that of a release without TLS.
    pub(super) fn tls_goal(&self) -> TlsStage {
        let spec = &self.object.spec;
        let has_default = self.was_founded_with_tls().unwrap_or_else(|| {
            spec.engine() == Engine::Etcd
                || spec.image.as_ref().is_none_or(|it| *it == self.node_image)
        });
        let default = || TlsStage::new(TlsMode::Required, TlsMode::Preferred, true);
        spec.tls_goal().or_else(|| has_default.then(default)).unwrap_or_default()
    }

    /// A cluster that is being recovered has the answer of the former one.
    pub(super) fn was_founded_with_tls(&self) -> Option<bool> {
        let Some(founding) = &self.status().founding else {
            return self.status().recovery.as_ref()?.founded_with_tls;
        };
        Some(founding.nodes.values().any(|it| it.starts_with("https://")))
    }

    /// Reads the certificates with which the members are called, once after the operator has
    /// started.
    pub(super) async fn load_certificates(&mut self) -> Result<(), PodsError> {
        let is_needed = self.tls_goal().uses_tls()
            || self.status().tls.as_ref().is_some_and(TlsStatus::uses_tls);
        if is_needed && self.tls.checked.is_none() {
            let names = [BundleName::Ca, BundleName::Members, BundleName::Root];
            match self.read_bundles(names.into()).await {
                Ok(stored) => self.use_bundles(stored.bundles()),
                // `prepare_tls` meets the same error, and reports it.
                Err(error) if error.lasting_reason().is_some() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn use_bundles(&mut self, bundles: Bundles) {
        let name = super::shared_server_name(&self.names.cluster, &self.names.namespace);
        let certificates = &mut self.tls.certificates;
        if certificates.replace(bundles, Some(name)) {
            self.clients.members.set_tls(certificates.root.clone());
        }
    }

    /// Renews what is due, and sets the stage that the turn works towards.
    pub(super) async fn prepare_tls(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        let goal = self.tls_goal();
        self.tls.status = self.recorded_tls(raw, &goal);
        let Some(recorded) = self.tls.status.clone() else { return Ok(()) };
        let is_new = self.status().founding.as_ref().is_none_or(|it| it.cluster.is_none());
        if self.object.spec.is_paused() && (is_new || !recorded.uses_tls()) {
            return Ok(());
        }
        let mut status = recorded.clone();
        // On the way back to plain text, the spec may no longer name the issuer.
        if goal.uses_tls() || status.uses_tls() && self.tls.certificates.bundles.trusts_own_ca() {
            self.renew_certificates_if_due(raw).await?;
        } else {
            self.tls.certificates.outcome = None;
        }
        if is_new {
            (status.stage, status.previous_stage) = (founding_stage(&goal, &recorded.stage), None);
        }
        let mut status = self.with_tls_report(status);
        status.plain_text_clients = plain_text_clients(raw);
        // Before a founding, the stage is written together with the founding.
        if status.stage != recorded.stage && self.status().founding.is_some() {
            let with_stage = ClusterStatus { tls: Some(status.clone()), ..self.status().clone() };
            if self.write_status(with_stage).await?.is_some() {
                return Ok(());
            }
        }
        self.tls.status = Some(status);
        Ok(())
    }

    pub(super) fn with_tls_report(&self, mut status: TlsStatus) -> TlsStatus {
        let is_held = self.tls.is_held_for_auth && self.object.spec.auth.is_none();
        self.tls.certificates.report(&mut status, &self.tls_goal(), is_held);
        status
    }

    /// The stage in the status, or else on the volume claims, or else that of the founding.
    fn recorded_tls(&self, raw: &RawObservation, goal: &TlsStage) -> Option<TlsStatus> {
        let volumes = self.status().places.values().filter_map(|it| it.volume.as_ref());
        let mut notes =
            volumes.filter_map(|it| raw.claims.get(it)?.annotations().get(STAGE_ANNOTATION));
        let stage = notes
            .find_map(|it| serde_json::from_str(it).ok())
            .or_else(|| (self.was_founded_with_tls() == Some(true)).then(|| goal.clone()))
            .or_else(|| goal.uses_tls().then(TlsStage::default));
        let restored = stage.map(|stage| TlsStatus { stage, ..TlsStatus::default() });
        self.status().tls.clone().or(restored)
    }

    /// Notes the stage on the volume claims, and has the kubelets deliver new certificates.
    pub(super) async fn annotate_with_tls(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let Some(status) = &self.tls.status else { return Ok(()) };
        let stage = json!(status.stage).to_string();
        let certificates = &self.tls.certificates;
        let members = certificates.bundles.0.get(&BundleName::Members);
        let digest = members.filter(|_| !certificates.are_settled());
        let digest = digest.map(|it| hex_digest(&json!(it.0)));
        for place in self.status().places.clone().values() {
            if let Some(claim) = place.volume.as_ref().and_then(|it| raw.claims.get(it))
                && claim.annotations().get(STAGE_ANNOTATION) != Some(&stage)
            {
                self.annotate_volume(claim, json!({STAGE_ANNOTATION: stage})).await?;
            }
            if let Some((pod, digest)) = raw.pods.get(&place.pod).zip(digest.as_ref())
                && pod.annotations().get(REFRESH_ANNOTATION) != Some(digest)
            {
                let metadata = json!({"annotations": {REFRESH_ANNOTATION: digest}});
                self.patch_pod_metadata(pod, metadata).await?;
            }
        }
        Ok(())
    }

    async fn renew_certificates_if_due(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        let (now, generation) = (Clock.steady_now(), self.object.metadata.generation);
        let replaces = self.object.annotations().get(ROTATE_CA_ANNOTATION).cloned();
        let is_quiet =
            self.tls.certificates.are_settled() && raw.reports.len() == self.status().places.len();
        let interval = if is_quiet { RECHECK_MS } else { BUSY_RECHECK_MS };
        // The Secrets of another issuer lack the label by which they are watched.
        let is_watched =
            is_quiet && self.watches.covers_secrets && self.object.spec.tls_issuer().is_own();
        let is_recent = self.tls.checked.as_ref().is_some_and(|(at, of_generation, of_request)| {
            (now.since(*at) < interval || is_watched && !self.is_recheck_due(*at, interval))
                && (*of_generation, of_request) == (generation, &replaces)
        });
        if is_recent {
            return Ok(());
        }
        let outcome = match self.renew_certificates(raw, replaces.clone()).await {
            Ok(outcome) => Ok(outcome),
            Err(error) => match error.lasting_reason() {
                Some(why) => Err(why),
                None if self.tls.checked.is_none() => return Err(error),
                // The members have certificates, so their repair does not wait for this.
                None => {
                    tracing::warn!(%error, "the certificates are checked again in the next turn");
                    return Ok(());
                }
            },
        };
        self.tls.certificates.outcome = Some(outcome);
        self.tls.checked = Some((now, generation, replaces));
        Ok(())
    }

    async fn renew_certificates(
        &mut self,
        raw: &RawObservation,
        replaces: Option<String>,
    ) -> Result<(RotationPhase, Option<String>), PodsError> {
        let request = self.certificate_request(raw);
        let stored: StoredSecrets = self.read_bundles(request.bundle_names()).await?;
        let known = stored.bundles().completed_from(&self.tls.certificates.bundles);
        self.use_bundles(known.clone());
        let issuer = self.read_issuer(&request, replaces).await;
        let next =
            issuer.and_then(|it| Ok(renew(&known, &it, &request, self.object.spec.is_paused())?));
        // A deleted Secret is put back even if the issuer fails, because no pod starts without it.
        self.write_bundles(next.as_ref().map_or(&known, |it| &it.bundles), &stored).await?;
        let next = next?;
        let has_ca = |it: &Bundles| it.0.contains_key(&BundleName::Ca);
        let had_ca = self.status().tls.as_ref().is_some_and(|it| it.ca.is_some());
        if had_ca && !has_ca(&known) && has_ca(&next.bundles) {
            let [ca, client] = [BundleName::Ca, BundleName::Client]
                .map(|it| secret_name(&self.names.cluster, &it));
            let message = format!(
                "there was no Secret {ca}, so the new CA {} was created; clients that trust only \
                 the former one are about to be shut out: give them ca.crt of the Secret {client}",
                next.ca.as_deref().unwrap_or_default()
            );
            self.problems.notice = Some(Notice { reason: "NewCa", message });
        }
        self.use_bundles(next.bundles);
        self.report_missing_service_name();
        Ok((next.phase, next.ca))
    }

    /// This is a warning and no refusal, because all clients may connect under other names.
    fn report_missing_service_name(&mut self) {
        let host = self.names.client_host();
        let is_missing = self.tls_goal().client != TlsMode::Disabled
            && self.tls.certificates.bundles.does_server_lack_name(&host);
        if !is_missing {
            self.tls.has_reported_missing_name = false;
        } else if !self.tls.has_reported_missing_name && self.problems.notice.is_none() {
            let message = format!(
                "the server certificate is not valid for {host}, so clients that use the https URL in \
                 status.endpoints refuse it; add that name to its subject alternative names"
            );
            self.problems.notice = Some(Notice { reason: "ServiceNameMissing", message });
            self.tls.has_reported_missing_name = true;
        }
    }

    fn certificate_request(&self, raw: &RawObservation) -> CertificateRequest {
        let mut request = request_for(&self.object.spec);
        let (members, namespace) = (self.names.host_name("*"), &self.names.namespace);
        request.optional_names.push(format!("{members}.cluster.local"));
        request.member_hosts.insert(members);
        for service in [self.names.client_service(), self.names.peer_service()] {
            let suffixes = ["", ".svc", ".svc.cluster.local"];
            request.optional_names.extend(suffixes.map(|it| format!("{service}.{namespace}{it}")));
            request.optional_names.push(service);
        }
        for (node, state) in &raw.pod_states {
            match (raw.reports.get(node), &state.process) {
                (Some(report), _) => request.loaded.extend(report.tls.clone().map(Some)),
                (None, Process::Running { .. } | Process::Unknown(_)) => request.loaded.push(None),
                (None, Process::Stopped | Process::Preparing) => {}
            }
        }
        request
    }

    /// Set while the spec's issuer provides no usable certificates. No cluster is founded then.
    pub(super) fn blocked_by_certificates(&self) -> Option<Blocked> {
        let error = self.tls.certificates.error()?;
        Some(Blocked::from_sentence("CertificatesUnusable", error, "correct spec.tls.issuer"))
    }
}

/// Who calls in plain text, except the members, which do so when they join.
fn plain_text_clients(raw: &RawObservation) -> Vec<String> {
    let members: Vec<_> = raw.pods.values().filter_map(pod_address).collect();
    let reports = raw.reports.values().filter_map(|it| it.tls.as_ref());
    let clients: BTreeSet<_> = reports.flat_map(|it| &it.plain_text_clients).collect();
    let is_member =
        |client: &String| members.iter().any(|it| it.trim_matches(['[', ']']) == client);
    clients.into_iter().map(ToString::to_string).filter(|it| !is_member(it)).collect()
}
