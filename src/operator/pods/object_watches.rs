//! Watches the objects around the pods, such as Services, so that an idle cluster need not read them
//! again. While a watch fails or is forbidden, every object counts as changed, and is polled.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ApiResource, DynamicObject};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use quorate_cluster::Timestamp;
use quorate_io::clock::Clock;
use tokio::task::JoinSet;

use super::status::Phase;
use super::{CLUSTER_LABEL, PodExecutor};

/// After this time, objects are read again even if no watch has reported a change.
const RESYNC_MS: u64 = 30 * 60 * 1000;
/// The pause before a watch that has failed begins again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// What the watches of one operator have seen.
#[derive(Default)]
pub struct ObjectWatches {
    pub(super) covers_secrets: bool,
    changes: Mutex<Changes>,
}

#[derive(Default)]
struct Changes {
    /// Since when each watch has missed nothing.
    complete_since: Vec<Option<Timestamp>>,
    /// The last change by namespace and cluster. A budget of no cluster concerns all in its namespace.
    last: HashMap<(String, Option<String>), Timestamp>,
}

impl Changes {
    fn has_none_since(&self, namespace: &str, cluster: &str, at: Timestamp) -> bool {
        let keys = [None, Some(cluster.to_owned())].map(|it| (namespace.to_owned(), it));
        self.complete_since.iter().all(|it| it.is_some_and(|since| since < at))
            && keys.iter().filter_map(|it| self.last.get(it)).all(|it| *it < at)
    }
}

impl ObjectWatches {
    /// Watches these namespaces, of which `None` stands for all, until the returned tasks are dropped.
    pub fn start(
        kube: &kube::Client,
        namespaces: &[Option<&String>],
        covers_secrets: bool,
    ) -> (Arc<Self>, JoinSet<()>) {
        let mut kinds = vec![
            (ApiResource::erase::<Service>(&()), CLUSTER_LABEL),
            (ApiResource::erase::<ServiceAccount>(&()), CLUSTER_LABEL),
            (ApiResource::erase::<NetworkPolicy>(&()), CLUSTER_LABEL),
            (ApiResource::erase::<PodDisruptionBudget>(&()), ""),
        ];
        kinds.extend(covers_secrets.then(|| (ApiResource::erase::<Secret>(&()), CLUSTER_LABEL)));
        let watches = Arc::new(ObjectWatches { covers_secrets, ..Self::default() });
        let mut tasks = JoinSet::new();
        for (kind, selector) in kinds {
            for namespace in namespaces {
                let api = match namespace {
                    Some(namespace) => Api::namespaced_with(kube.clone(), namespace, &kind),
                    None => Api::all_with(kube.clone(), &kind),
                };
                watches.changes.lock().complete_since.push(None);
                tasks.spawn(Arc::clone(&watches).follow(tasks.len(), api, selector));
            }
        }
        (watches, tasks)
    }

    /// Has everything read again, because a watch of the clusters, pods or claims has failed.
    pub fn note_gap(&self) {
        self.changes
            .lock()
            .complete_since
            .iter_mut()
            .flatten()
            .for_each(|it| *it = Clock.steady_now());
    }

    async fn follow(
        self: Arc<Self>,
        index: usize,
        api: Api<PartialObjectMeta<DynamicObject>>,
        selector: &'static str,
    ) {
        loop {
            let mut events =
                watcher(api.clone(), watcher::Config::default().labels(selector)).boxed();
            while let Some(event) = events.next().await {
                let (mut changes, now) = (self.changes.lock(), Clock.steady_now());
                match event {
                    Ok(Event::Init | Event::InitApply(_)) => changes.complete_since[index] = None,
                    Ok(Event::InitDone) => changes.complete_since[index] = Some(now),
                    Ok(Event::Apply(it) | Event::Delete(it)) => {
                        let key = (
                            it.namespace().unwrap_or_default(),
                            it.labels().get(CLUSTER_LABEL).cloned(),
                        );
                        changes.last.retain(|_, at| now.since(*at) <= RESYNC_MS);
                        changes.last.insert(key, now);
                    }
                    Err(error) => {
                        tracing::info!(%error, url = api.resource_url(), "these are polled until they can be watched");
                        break;
                    }
                }
            }
            self.changes.lock().complete_since[index] = None;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl PodExecutor {
    /// Whether what was read at this time has to be read again. That is after `interval_ms`, unless the
    /// cluster has no problem and the watches vouch for its objects.
    pub(super) fn is_recheck_due(&self, read_at: Timestamp, interval_ms: u64) -> bool {
        let (age, status, names) = (Clock.steady_now().since(read_at), self.status(), &self.names);
        let is_idle = || {
            status.phase == Some(Phase::Ready)
                && status.deleted_volumes.is_empty()
                && !self.cache.needs_pruning
                && self.most_important_problem().is_none()
                && self.watches.changes.lock().has_none_since(
                    &names.namespace,
                    &names.cluster,
                    read_at,
                )
        };
        age > interval_ms && (age > RESYNC_MS || !is_idle())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_unchanged_only_if_every_watch_has_run_since_they_were_read() {
        let mut changes =
            Changes { complete_since: vec![Some(Timestamp(1)), None], ..Changes::default() };
        let is_unchanged =
            |changes: &Changes, cluster, at| changes.has_none_since("db", cluster, Timestamp(at));
        assert!(!is_unchanged(&changes, "a", 5));
        changes.complete_since[1] = Some(Timestamp(6));
        assert!(!is_unchanged(&changes, "a", 5) && is_unchanged(&changes, "a", 7));
        changes.last.insert(("db".into(), Some("a".into())), Timestamp(7));
        assert!(!is_unchanged(&changes, "a", 7) && is_unchanged(&changes, "b", 7));
        changes.last.insert(("db".into(), None), Timestamp(8));
        assert!(!is_unchanged(&changes, "b", 7) && is_unchanged(&changes, "a", 9));
    }
}
