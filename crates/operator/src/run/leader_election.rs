//! Leader election: of several operators, only the one that holds the Lease acts. This avoids
//! useless conflicts. Safety does not depend on it, because each write to the API server fails if
//! the resource has changed (safety 23).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{Patch, PatchParams};
use kube_lease_manager::{LeaseCreateMode, LeaseManager, LeaseManagerBuilder, LeaseManagerError};
use quorate_cluster::Timestamp;
use quorate_io::clock::Clock;
use quorate_reconcile::metrics::Metrics;
use serde_json::json;
use tokio::sync::watch;

use super::error::OperatorError;
use super::lease_health::LeaseHealth;
use crate::controller;
use crate::controller::clients::KubeClients;
use crate::options::{LeaseRef, Options};

/// How long a Lease lasts without being renewed, in seconds. If an operator dies, its clusters are
/// left alone for that long.
const LEASE_SECONDS: u64 = 15;
/// How many seconds before its end the Lease is renewed.
const RENEW_BEFORE_END_SECONDS: u64 = 5;
/// The pause after a failed call, as in client-go. It leaves two more attempts before the Lease ends.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for the Lease, manages all clusters while this operator holds it, and releases it at the
/// end.
pub(super) async fn run_while_leader(
    clients: &KubeClients,
    options: &Options,
    metrics: Arc<Metrics>,
    health: LeaseHealth,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), OperatorError> {
    let leads = metrics.add_leader_gauge()?;
    let Some(LeaseRef { namespace, name }) = &options.lease else {
        leads.set(1);
        controller::run(clients, options, metrics, wait_for_shutdown_request(shutdown)).await;
        return Ok(());
    };

    let candidate = Candidate {
        kube: health.follow(&clients.kube),
        namespace: namespace.clone(),
        name: name.clone(),
        identity: options.identity.clone(),
        misdated_version: None,
    };
    let manager = candidate.new_manager().await?;
    let (sender, mut is_leader) = watch::channel(false);
    let task = tokio::spawn(hold_lease(candidate, manager, health, sender));

    loop {
        tokio::select! {
            changed = is_leader.changed() => if changed.is_err() { break },
            _ = shutdown.wait_for(|asked| *asked) => break,
        }
        if !*is_leader.borrow_and_update() {
            continue;
        }

        tracing::info!(lease = name, "this operator acts");
        leads.set(1);
        let mut lost = is_leader.clone();
        let until = {
            let shutdown = shutdown.clone();
            async move {
                tokio::select! {
                    _ = lost.wait_for(|held| !*held) => {}
                    () = wait_for_shutdown_request(shutdown) => {}
                }
            }
        };
        controller::run(clients, options, Arc::clone(&metrics), until).await;

        leads.set(0);
        metrics.remove_all_clusters();
        tracing::info!(lease = name, "this operator acts no more");
        if *shutdown.borrow() {
            break;
        }
    }

    // When this receiver is dropped, the task releases the Lease and ends.
    drop(is_leader);
    task.await.unwrap_or(Ok(()))
}

/// This operator's part in the election.
struct Candidate {
    kube: kube::Client,
    namespace: String,
    name: String,
    identity: String,
    /// The resource version of the Lease at the last look, if it was renewed in the future.
    misdated_version: Option<String>,
}

impl Candidate {
    async fn new_manager(&self) -> Result<LeaseManager, OperatorError> {
        LeaseManagerBuilder::new(self.kube.clone(), &self.name)
            .with_namespace(&self.namespace)
            .with_identity(&self.identity)
            .with_create_mode(LeaseCreateMode::AutoCreate)
            .with_duration(LEASE_SECONDS)
            .with_grace(RENEW_BEFORE_END_SECONDS)
            .build()
            .await
            .map_err(OperatorError::Lease)
    }

    /// Frees a Lease that was renewed in the future and has not changed since the last call, which
    /// has to be [`LEASE_SECONDS`] ago. The manager would wait for that time to come (safety 8).
    async fn free_misdated_lease(&mut self) -> kube::Result<()> {
        let api = Api::<Lease>::namespaced(self.kube.clone(), &self.namespace);
        let lease = api.get(&self.name).await?;
        let renewed_at =
            lease.spec.and_then(|spec| spec.renew_time?.0.as_millisecond().try_into().ok());
        let is_misdated =
            renewed_at.is_some_and(|millis| Timestamp(millis).is_in_future(Clock.now()));
        let version = if is_misdated { lease.metadata.resource_version } else { None };

        if version.is_some() && version == self.misdated_version {
            tracing::warn!("the Lease is freed: its time lies in the future, and nobody renews it");
            let patch = json!({
                "metadata": {"resourceVersion": version},
                "spec": {"holderIdentity": null, "renewTime": null, "acquireTime": null},
            });
            api.patch(&self.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        }
        self.misdated_version = version;
        Ok(())
    }
}

/// Acquires and renews the Lease until nobody listens to `is_leader`, and then releases it.
///
/// `LeaseManager::watch` is not used, because it doubles its pause with each error and does not reset
/// it after a renewal. The fourth error, even days after the first, would cost the Lease.
async fn hold_lease(
    mut candidate: Candidate,
    mut manager: LeaseManager,
    health: LeaseHealth,
    is_leader: watch::Sender<bool>,
) -> Result<(), OperatorError> {
    let (is_holder, mut holder_changes) = watch::channel(false);
    let follow = async {
        loop {
            let is_waiting = !*is_holder.borrow();
            let changed = tokio::select! {
                changed = manager.changed() => Some(changed),
                () = tokio::time::sleep(Duration::from_secs(LEASE_SECONDS)), if is_waiting => None,
            };
            match changed {
                Some(Ok(is_held)) => drop(is_holder.send_replace(is_held)),
                Some(Err(error)) => {
                    tracing::warn!(%error, "a call for the Lease has failed and is tried again");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    // Only a new manager creates a Lease that somebody has deleted.
                    if matches!(error, LeaseManagerError::NonexistentLease(_))
                        && let Ok(new) = candidate.new_manager().await
                    {
                        is_holder.send_replace(false);
                        manager = new;
                    }
                }
                None => {
                    // A call that fails would have ended the wait sooner.
                    health.note_other_holder();
                    if let Err(error) = candidate.free_misdated_lease().await {
                        tracing::warn!(%error, "the time of the Lease cannot be checked");
                    }
                    // A manager does not read the Lease again before the end that it has last seen.
                    if let Ok(new) = candidate.new_manager().await {
                        manager = new;
                    }
                }
            }
        }
    };

    // Another operator may take a Lease that was not renewed in time, whatever this one has last read.
    let expire = async {
        loop {
            let acts = *holder_changes.borrow_and_update()
                && health.was_written_within(LEASE_SECONDS, Clock.steady_now());
            is_leader.send_if_modified(|acted| std::mem::replace(acted, acts) != acts);
            let _ = tokio::time::timeout(EXPIRY_CHECK_INTERVAL, holder_changes.changed()).await;
        }
    };

    tokio::select! {
        () = follow => {}
        () = expire => {}
        () = is_leader.closed() => {}
    }
    manager.release().await.map_err(OperatorError::Lease)
}

async fn wait_for_shutdown_request(mut shutdown: watch::Receiver<bool>) {
    // An error means that the sender is gone, which also asks for the end.
    let _ = shutdown.wait_for(|asked| *asked).await;
}
