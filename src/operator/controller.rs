//! The controller: takes a turn for each cluster whose objects or nodes have changed, or whose time
//! has come. A turn observes a cluster, plans one step and carries it out. The turns of one cluster
//! follow one another; those of different clusters run at the same time.
//!
//! Changes of objects come from watches. Changes of a node come from its state page, the HTTP page
//! on which it reports its state.

use std::collections::{HashMap, HashSet};
use std::error::Error as StdError;
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{WatchStreamExt, reflector, watcher};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use quorate_cluster::spec::DeletionPolicy;
use quorate_io::clock::Clock;
use quorate_plan::Step;
use quorate_reconcile::metrics::Metrics;
use quorate_reconcile::{Outcome, Turn};
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Mutex as TurnLock, Semaphore, broadcast};
use tokio::task::JoinHandle;

use super::events::EventPublisher;
use super::requeue::{REQUEUE_AFTER_STEP, requeue_after};
use super::{KubeClients, Options};
use crate::operator::pods::resource::ClusterObject;
use crate::operator::pods::{
    CLUSTER_LABEL, ObjectWatches, PodExecutor, PodsError, SPEC_REFUSED, StatePages,
};

/// The finalizer that keeps a deleted `EtcdCluster` resource until its volumes are deleted. Only a
/// cluster with the `deletionPolicy` `Delete` has it.
const FINALIZER: &str = "quorate.dev/cluster";

/// The longest pause after errors. It keeps load off an API server that is overloaded, but no
/// cluster is left alone for longer.
const MAX_ERROR_BACKOFF: Duration = Duration::from_secs(10);
/// The number of clusters with new reports that can be queued. Any further ones are noticed in
/// their next regular turn.
const MAX_QUEUED_CHANGES: usize = 1024;
/// After this many failures of one kind in a row they are reported in the status and as an event.
/// That takes about ten seconds.
const FAILURES_BEFORE_REPORT: u32 = 5;
/// The pause after an error that a retry does not solve.
const REQUEUE_AFTER_PERMANENT_ERROR: Duration = Duration::from_secs(60);

/// Why a turn failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TurnError {
    /// The executor failed.
    #[error(transparent)]
    Executor(#[from] PodsError),
    /// The API server refused another call.
    #[error("cannot {action}")]
    Api {
        /// The operation that failed.
        action: &'static str,
        /// The API server's answer.
        source: Box<kube::Error>,
    },
}

impl TurnError {
    /// The cause, for people. Of an answer of the API server this is only the message, because the
    /// client's own text has a dump of all its fields.
    fn describe_cause(&self) -> String {
        if let TurnError::Api { source, .. } | TurnError::Executor(PodsError::Api { source, .. }) =
            self
            && let kube::Error::Api(status) = source.as_ref()
            && !status.message.is_empty()
        {
            return status.message.clone();
        }
        self.source().map(ToString::to_string).unwrap_or_default()
    }

    /// Whether the API server creates nothing because the namespace is being deleted.
    fn is_end_of_namespace(&self) -> bool {
        let (TurnError::Api { source, .. } | TurnError::Executor(PodsError::Api { source, .. })) =
            self
        else {
            return false;
        };
        let kube::Error::Api(status) = source.as_ref() else { return false };
        let causes = status.details.iter().flat_map(|it| &it.causes);
        causes.into_iter().any(|it| it.reason == "NamespaceTerminating")
    }
}

/// What the turns of all clusters share.
struct Context {
    kube: kube::Client,
    node_image: String,
    upgrade_slots: Arc<Semaphore>,
    watches: Arc<ObjectWatches>,
    metrics: Arc<Metrics>,
    events: EventPublisher,
    clusters: Mutex<HashMap<String, Arc<TurnLock<ClusterState>>>>,
    /// Clusters that have changed since their last turn: a watch has reported a change of their
    /// pods or volumes, or a node has changed its state page.
    changed_clusters: Mutex<HashSet<String>>,
    /// Sends the clusters whose nodes have changed their state pages, so that they get a turn at
    /// once.
    new_reports: broadcast::Sender<ObjectRef<ClusterObject>>,
}

/// What is kept of a cluster between its turns. All of it may be lost at any time.
#[derive(Default)]
struct ClusterState {
    executor: Option<PodExecutor>,
    /// What the last turn failed at, and how many turns in a row have failed at the same thing. A
    /// different error starts the count over, because it shows that the cluster has made progress.
    last_error: String,
    consecutive_failures: u32,
    /// Whether the last turn found everything as wanted.
    was_done: bool,
    /// Waits for a change on the nodes' state pages.
    state_page_watcher: Option<StatePageWatcher>,
}

/// A task that waits until one of these state pages changes. Dropping it ends the task.
struct StatePageWatcher {
    state_pages: StatePages,
    task: JoinHandle<()>,
}

impl StatePageWatcher {
    /// The pages, unless one of them has changed or could not be read. A page that hangs is noticed
    /// only when its long poll times out, after about 20 s.
    fn unchanged_pages(&self) -> Option<&StatePages> {
        (!self.task.is_finished()).then_some(&self.state_pages)
    }

    /// Keeps the present watcher if it still waits for a change of the same pages, and starts a new
    /// one otherwise.
    fn continue_or_start(
        state_page_watcher: Option<StatePageWatcher>,
        state_pages: &StatePages,
        object: &ClusterObject,
        context: &Arc<Context>,
    ) -> StatePageWatcher {
        if let Some(state_page_watcher) =
            state_page_watcher.filter(|it| it.unchanged_pages() == Some(state_pages))
        {
            return state_page_watcher;
        }
        let (key, cluster) = (cluster_key(object), ObjectRef::from(object));
        let (context, change) = (Arc::clone(context), state_pages.clone().wait_for_change());
        let task = tokio::spawn(async move {
            change.await;
            context.changed_clusters.lock().insert(key);
            // There is no receiver only while the operator shuts down.
            let _ = context.new_reports.send(cluster);
        });
        StatePageWatcher { state_pages: state_pages.clone(), task }
    }
}

impl Drop for StatePageWatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Manages the clusters until `until` completes. Turns that have begun are finished first.
pub(super) async fn run(
    clients: &KubeClients,
    options: &Options,
    metrics: Arc<Metrics>,
    until: impl Future<Output = ()> + Send + 'static,
) {
    let namespaces: Vec<Option<&String>> = if options.namespaces.is_empty() {
        vec![None]
    } else {
        options.namespaces.iter().map(Some).collect()
    };
    let (watches, _tasks) =
        ObjectWatches::start(&clients.watch_client, &namespaces, options.watches_secrets);
    let context = Arc::new(Context {
        watches,
        kube: clients.kube.clone(),
        node_image: options.node_image.clone(),
        upgrade_slots: Arc::new(Semaphore::new(options.max_upgrades.into())),
        events: EventPublisher::new(clients.kube.clone(), &options.identity),
        metrics,
        clusters: Mutex::default(),
        changed_clusters: Mutex::default(),
        new_reports: broadcast::Sender::new(MAX_QUEUED_CHANGES),
    });
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let watched = namespaces.into_iter().map(|namespace| {
        let mut stopped = stopped.clone();
        let stopped = async move {
            // An error means that the sender is gone, which also ends the controller.
            let _ = stopped.wait_for(|it| *it).await;
        };
        run_controller(&clients.watch_client, namespace, Arc::clone(&context), stopped)
    });
    let watched = join_all(watched);
    tokio::pin!(watched);
    tokio::select! {
        _ = &mut watched => return,
        () = until => {}
    }
    let _ = stop.send(true);
    watched.await;
}

/// Takes the turns of all clusters in one namespace, or in every namespace with `None`, until
/// `stopped` completes.
async fn run_controller(
    kube: &kube::Client,
    namespace: Option<&String>,
    context: Arc<Context>,
    stopped: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let all_of_cluster = watcher::Config::default().labels(CLUSTER_LABEL);
    let watched_namespace = namespace.cloned();
    let new_reports = clusters_with_new_reports(context.new_reports.subscribe())
        .filter(move |it| ready(watched_namespace.is_none() || it.namespace == watched_namespace));
    let (store, writer) = reflector::store();
    let clusters = watcher(api::<ClusterObject>(kube, namespace), watcher::Config::default())
        // These would take most of the store's memory.
        .modify(|it| it.metadata.managed_fields = None);
    Controller::for_stream(clusters.reflect(writer).applied_objects(), store)
        .watches(
            api::<Pod>(kube, namespace),
            all_of_cluster.clone(),
            mark_changed(Arc::clone(&context)),
        )
        .watches(
            api::<PersistentVolumeClaim>(kube, namespace),
            all_of_cluster,
            mark_changed(Arc::clone(&context)),
        )
        .reconcile_on(new_reports)
        .graceful_shutdown_on(stopped)
        .run(reconcile, on_error, Arc::clone(&context))
        .for_each(|done| {
            if let Err(controller::Error::QueueError(_)) = done {
                context.watches.note_gap();
            }
            if let Err(controller::Error::ObjectNotFound(gone)) = done {
                let key = format!("{}/{}", gone.namespace.unwrap_or_default(), gone.name);
                context.clusters.lock().remove(&key);
                context.metrics.remove_cluster(&key);
                context.events.remove_cluster(&key);
            }
            ready(())
        })
        .await;
}

/// The clusters whose nodes have changed their state pages.
fn clusters_with_new_reports(
    receiver: broadcast::Receiver<ObjectRef<ClusterObject>>,
) -> impl Stream<Item = ObjectRef<ClusterObject>> {
    unfold(receiver, |mut receiver| async move {
        loop {
            match receiver.recv().await {
                Ok(cluster) => return Some((cluster, receiver)),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    })
}

fn api<K>(kube: &kube::Client, namespace: Option<&String>) -> Api<K>
where
    K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>,
    K::DynamicType: Default,
{
    match namespace {
        Some(namespace) => Api::namespaced(kube.clone(), namespace),
        None => Api::all(kube.clone()),
    }
}

/// Marks the cluster that a changed object belongs to, and returns it.
fn mark_changed<K: ResourceExt>(
    context: Arc<Context>,
) -> impl Fn(K) -> Option<ObjectRef<ClusterObject>> {
    move |object| {
        let cluster = cluster_of(&object)?;
        let namespace = cluster.namespace.as_deref().unwrap_or_default();
        context.changed_clusters.lock().insert(format!("{namespace}/{}", cluster.name));
        Some(cluster)
    }
}

fn cluster_of<K: ResourceExt>(object: &K) -> Option<ObjectRef<ClusterObject>> {
    let name = object.labels().get(CLUSTER_LABEL)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}

pub(super) fn cluster_key(object: &ClusterObject) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name_any())
}

/// Takes a turn for one cluster, or finishes its deletion, and says when the next turn is due.
async fn reconcile(object: Arc<ClusterObject>, context: Arc<Context>) -> Result<Action, TurnError> {
    let key = cluster_key(&object);
    let cell = Arc::clone(context.clusters.lock().entry(key.clone()).or_default());
    let mut cluster = cell.lock().await;
    // The mark is removed before anything is read. A change that is reported from here on is for
    // the next turn.
    let has_changed = context.changed_clusters.lock().remove(&key);
    let was_done = std::mem::take(&mut cluster.was_done);
    let state_page_watcher = cluster.state_page_watcher.take();
    if object.metadata.deletion_timestamp.is_some() {
        finish_deletion(&object, &context).await?;
        context.clusters.lock().remove(&key);
        context.metrics.remove_cluster(&key);
        context.events.remove_cluster(&key);
        return Ok(Action::await_change());
    }
    // The finalizer is set only if something has to be done on deletion. All other clusters, and
    // their namespaces, can be deleted even after the operator was uninstalled.
    let is_needed = object.spec.deletion_policy() == DeletionPolicy::Delete;
    if object.finalizers().iter().any(|f| f == FINALIZER) != is_needed {
        add_or_remove_finalizer(&object, &context, is_needed).await?;
        return Ok(Action::requeue(REQUEUE_AFTER_STEP));
    }
    let is_same = |executor: &PodExecutor| executor.object().metadata.uid == object.metadata.uid;
    if !cluster.executor.as_ref().is_some_and(is_same) {
        let executor = PodExecutor::new(
            context.kube.clone(),
            (*object).clone(),
            &context.node_image,
            Arc::clone(&context.upgrade_slots),
            Arc::clone(&context.watches),
        );
        cluster.executor = Some(executor);
    }
    let consecutive_failures = cluster.consecutive_failures;
    let Some(executor) = cluster.executor.as_mut() else {
        return Ok(Action::requeue(REQUEUE_AFTER_STEP));
    };
    let is_as_read = executor.object().resource_version() == object.resource_version();
    let may_reuse_objects = was_done && !has_changed && is_as_read;
    let begun = Clock.monotonic();
    let unchanged_pages = state_page_watcher.as_ref().and_then(StatePageWatcher::unchanged_pages);
    let result = Box::pin(run_turn(executor, &context, may_reuse_objects, unchanged_pages)).await;
    context.metrics.count_turn(&key, Clock.monotonic().since(begun), result.is_err());
    let lasting_failure =
        result.as_ref().err().and_then(|error| lasting_failure(error, consecutive_failures));
    if (result.is_ok() || lasting_failure.is_some())
        && let Err(error) = executor.report_failure(lasting_failure).await
    {
        tracing::debug!(cluster = key, %error, "the status does not tell what fails");
    }
    let result = result?;
    let was_done = result.as_ref().is_some_and(|it| is_done(&it.turn));
    let state_pages = result.as_ref().and_then(|it| it.state_pages.as_ref()).filter(|_| was_done);
    let state_page_watcher = state_pages.map(|state_pages| {
        StatePageWatcher::continue_or_start(
            state_page_watcher,
            state_pages,
            executor.object(),
            &context,
        )
    });
    let action = match result {
        Some(TakenTurn { turn, .. }) => {
            let next = requeue_after(&turn, executor.object(), state_page_watcher.is_some());
            context.metrics.update_cluster(&key, &turn, &executor.facts_for_metrics());
            context.events.report_turn(executor.object(), &turn).await;
            Action::requeue(next)
        }
        None => Action::await_change(),
    };
    cluster.consecutive_failures = 0;
    cluster.last_error.clear();
    cluster.was_done = was_done;
    cluster.state_page_watcher = state_page_watcher;
    Ok(action)
}

/// A turn that was taken, and the state pages that its observation was made from; `None` if a node
/// did not answer, or does not support waiting for a change of its page.
struct TakenTurn {
    turn: Turn,
    state_pages: Option<StatePages>,
}

/// Whether the cluster matches its spec.
fn is_done(turn: &Turn) -> bool {
    turn.step == Step::Done && turn.outcome == Outcome::Done
}

/// Takes one turn, and reports problems as events; `None` if it is gone or hibernated. With
/// `may_reuse_objects` it first takes a turn that asks only the members: it reads nothing from the
/// API server, and does not read `unchanged_pages` again. If that finds a change, a full turn
/// follows.
async fn run_turn(
    executor: &mut PodExecutor,
    context: &Context,
    may_reuse_objects: bool,
    unchanged_pages: Option<&StatePages>,
) -> Result<Option<TakenTurn>, TurnError> {
    if may_reuse_objects && let Some(input) = executor.read_members(unchanged_pages).await? {
        let turn = executor.take_turn(&input).await?;
        if is_done(&turn) {
            return Ok(Some(TakenTurn { turn, state_pages: input.into_state_pages() }));
        }
    }
    let Some(object) = executor.refresh_object().await? else { return Ok(None) };
    if object.metadata.deletion_timestamp.is_some() {
        return Ok(None);
    }
    if Box::pin(executor.follow_hibernation()).await? {
        // Alerts must not take a cluster that was stopped on purpose for one that has lost its quorum.
        context.metrics.remove_cluster(&cluster_key(executor.object()));
        return Ok(None);
    }
    let input = match executor.read_cluster().await {
        Err(PodsError::Spec(error)) => {
            context
                .events
                .report_warning(executor.object(), SPEC_REFUSED, &error.to_string())
                .await;
            context.metrics.refuse_cluster(&cluster_key(executor.object()));
            executor.report_refused_spec(&error).await?;
            return Err(PodsError::Spec(error).into());
        }
        other => other?,
    };
    if let Some(error) = executor.spec_error() {
        context.events.report_warning(executor.object(), SPEC_REFUSED, &error.to_string()).await;
    }
    let result = executor.take_turn(&input).await.map_err(TurnError::from);
    if let Some(why) = result.as_ref().err().and_then(permanent_rejection) {
        context.events.report_warning(executor.object(), "Refused", &why).await;
    }
    context.events.report_problems(executor).await;
    Ok(Some(TakenTurn { turn: result?, state_pages: input.into_state_pages() }))
}

/// The reason why the API server rejects an object for good: a quota, a class that does not exist,
/// or a part of the spec that only the API server can check. `None` for any other error. A retry
/// does not help.
fn permanent_rejection(error: &TurnError) -> Option<String> {
    let TurnError::Executor(cause) = error else { return None };
    let why = cause.rejection_message().filter(|_| !error.is_end_of_namespace())?;
    Some(format!("{cause}: {why}"))
}

/// The failure of a turn, if the next turns are going to fail in the same way. It is reported in
/// the status and as an event.
fn lasting_failure(error: &TurnError, consecutive_failures: u32) -> Option<(&'static str, String)> {
    if matches!(error, TurnError::Executor(PodsError::Spec(_))) || error.is_end_of_namespace() {
        return None;
    }
    let again =
        || format!("{error}: {}; it is tried again, in vain so far", error.describe_cause());
    let refused = permanent_rejection(error).map(|why| ("Refused", why));
    refused.or_else(|| {
        (consecutive_failures + 1 >= FAILURES_BEFORE_REPORT).then(|| ("Failing", again()))
    })
}

/// Logs a failed turn, reports a failure that lasts as an event, and says when the next turn is
/// due.
fn on_error(object: Arc<ClusterObject>, error: &TurnError, context: Arc<Context>) -> Action {
    let key = cluster_key(&object);
    let source = error.describe_cause();
    if error.is_end_of_namespace() {
        tracing::info!(cluster = key, "its namespace is being deleted, and nothing is made in it");
        return Action::requeue(REQUEUE_AFTER_PERMANENT_ERROR);
    }
    tracing::warn!(cluster = key, error = %error, source, "the turn failed; it is taken again");
    let cell = Arc::clone(context.clusters.lock().entry(key).or_default());
    // If the lock is taken, another turn of this cluster has begun, and its result counts instead.
    let consecutive_failures = cell.try_lock().map_or(1, |mut cluster| {
        let at = error.to_string();
        cluster.consecutive_failures = if cluster.last_error == at {
            cluster.consecutive_failures.saturating_add(1)
        } else {
            1
        };
        cluster.last_error = at;
        cluster.consecutive_failures
    });
    if matches!(error, TurnError::Executor(PodsError::Spec(_))) {
        return Action::requeue(REQUEUE_AFTER_PERMANENT_ERROR);
    }
    if consecutive_failures == FAILURES_BEFORE_REPORT && permanent_rejection(error).is_none() {
        let why = format!("{error}: {source}; it is tried again, in vain so far");
        tokio::spawn(async move { context.events.report_warning(&object, "Failing", &why).await });
    }
    let backoff = Duration::from_millis(250)
        .saturating_mul(1 << consecutive_failures.min(8))
        .min(MAX_ERROR_BACKOFF);
    Action::requeue(backoff.mul_f64(0.75 + 0.5 * jitter()))
}

/// A random number from 0 to 1. It spreads the retries of clusters that failed at the same time.
fn jitter() -> f64 {
    let mut byte = [0; 1];
    // Without random numbers there is only no spread.
    let _ = getrandom::fill(&mut byte);
    f64::from(byte[0]) / 255.0
}

async fn add_or_remove_finalizer(
    object: &ClusterObject,
    context: &Context,
    is_needed: bool,
) -> Result<(), TurnError> {
    let others = object.finalizers().iter().filter(|f| *f != FINALIZER).cloned();
    let finalizers = others.chain(is_needed.then(|| FINALIZER.to_owned())).collect();
    patch_finalizers(object, context, finalizers, "change the finalizers of the cluster").await
}

async fn patch_finalizers(
    object: &ClusterObject,
    context: &Context,
    finalizers: Vec<String>,
    action: &'static str,
) -> Result<(), TurnError> {
    let api: Api<ClusterObject> = api(&context.kube, object.namespace().as_ref());
    let metadata = json!({"metadata": {
        "finalizers": finalizers,
        "resourceVersion": object.resource_version(),
    }});
    match api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(metadata)).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
        Err(source) => Err(TurnError::Api { action, source: Box::new(source) }),
    }
}

/// Handles the deletion of a resource. Kubernetes deletes the pods with it; the volumes are deleted
/// here, if the spec says so.
async fn finish_deletion(object: &ClusterObject, context: &Context) -> Result<(), TurnError> {
    if !object.finalizers().iter().any(|f| f == FINALIZER) {
        return Ok(());
    }
    if object.spec.deletion_policy() == DeletionPolicy::Delete {
        let claims: Api<PersistentVolumeClaim> = api(&context.kube, object.namespace().as_ref());
        let action = "delete the cluster's volumes";
        let failed = |source| TurnError::Api { action, source: Box::new(source) };
        let all_of_cluster =
            ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", object.name_any()));
        let status = object.status.clone().unwrap_or_default();
        for claim in claims.list(&all_of_cluster).await.map_err(failed)?.items {
            if !object.owns(&claim) || !status.owns_volume(&claim) {
                let why = format!("{} is kept: its data is not this cluster's", claim.name_any());
                context.events.report_warning(object, "ForeignVolumes", &why).await;
                continue;
            }
            object.delete_owned(&claims, &claim, None, action).await?;
        }
    }
    let finalizers = object.finalizers().iter().filter(|f| *f != FINALIZER).cloned().collect();
    patch_finalizers(object, context, finalizers, "remove the finalizer of the cluster").await
}
