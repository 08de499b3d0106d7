//! Kubernetes events of a cluster: one sentence for each step, never the same one twice in a row.
//! They are also written into the operator's log.

use std::collections::HashMap;

use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Resource, ResourceExt};
use parking_lot::Mutex;
use quorate_plan::Step;
use quorate_reconcile::{Outcome, Turn, step_kind};

use super::controller::cluster_key;
use crate::operator::pods::resource::ClusterObject;
use crate::operator::pods::{PodExecutor, kubectl_advice};

/// Publishes events.
pub(super) struct EventPublisher {
    kube: kube::Client,
    reporter: Reporter,
    /// For warnings, which may be repeated.
    recorder: Recorder,
    /// The last event of each kind, by `NAMESPACE/NAME` of the cluster; then by the uid of the
    /// resource and, for warnings, the reason.
    last_notes: Mutex<HashMap<String, HashMap<String, String>>>,
}

impl EventPublisher {
    pub(super) fn new(kube: kube::Client, identity: &str) -> Self {
        let reporter =
            Reporter { controller: "quorate".to_owned(), instance: Some(identity.to_owned()) };
        let recorder = Recorder::new(kube.clone(), reporter.clone());
        EventPublisher { kube, reporter, recorder, last_notes: Mutex::default() }
    }

    /// Reports a step that was carried out, a step that needs a person, or that the cluster is
    /// healthy.
    pub(super) async fn report_turn(&self, object: &ClusterObject, turn: &Turn) {
        let Some((type_, reason)) = event_type_and_reason(turn) else { return };
        let uid = object.uid().unwrap_or_default();
        let is_unconfirmed = turn.outcome != Outcome::Done
            && object.status.as_ref().is_some_and(|it| it.operation.is_some());
        if turn.step == Step::Done && (is_unconfirmed || !turn.report.is_ready()) {
            self.record_if_new(object, uid, String::new());
            return;
        }
        let note = match &turn.step {
            Step::Blocked { .. } => advice(object, &turn.step.to_string()),
            Step::Done => turn.why.to_owned(),
            _ => format!("{}: {}", turn.step, turn.why),
        };
        if self.record_if_new(object, uid, note.clone()) {
            self.publish(object, type_, reason, note, Some(&turn.step)).await;
        }
    }

    /// Reports the problems that the last turn has found.
    pub(super) async fn report_problems(&self, executor: &mut PodExecutor) {
        let notice = executor.take_notice();
        let object = executor.object();
        if let Some(notice) = notice {
            self.report_warning(object, notice.reason, &notice.message).await;
        }
        if let Some((reason, why)) = executor.most_important_problem() {
            self.report_warning(object, reason, &why).await;
        }
        if let Some(why) = executor.backups().and_then(|(_, it)| it.status.problem.as_ref()) {
            self.report_warning(object, "BackupFailing", why).await;
        }
        let store = executor.store_problem().map(|it| (it.reason(), it.to_string()));
        self.report_change(object, "store", store).await;
        let moves = object.status.as_ref().and_then(|it| it.standby.as_ref()?.problem.clone());
        self.report_change(object, "move", moves.map(|it| ("Standby", it))).await;
        let crashes = executor.crashes().map(|it| ("MemberCrashed", it.to_owned()));
        self.report_change(object, "crashes", crashes).await;
    }

    /// Reports a problem, given by its reason and its text, each time that it begins or changes.
    async fn report_change(
        &self,
        object: &ClusterObject,
        subject: &str,
        problem: Option<(&str, String)>,
    ) {
        let key = format!("{} {subject}", object.uid().unwrap_or_default());
        let (reason, text) = problem.unwrap_or_default();
        if self.record_if_new(object, key, text.clone()) && !text.is_empty() {
            let note = advice(object, &text);
            self.publish(object, EventType::Warning, reason, note, None).await;
        }
    }

    /// Reports why something that the spec asks for cannot be done. The same reason is reported
    /// once for each generation of the spec, however often it is tried.
    pub(super) async fn report_warning(&self, object: &ClusterObject, reason: &str, why: &str) {
        let key = format!("{} {reason}", object.uid().unwrap_or_default());
        let generation = object.metadata.generation.unwrap_or_default();
        if self.record_if_new(object, key, format!("{generation} {why}")) {
            self.publish(object, EventType::Warning, reason, why.to_owned(), None).await;
        }
    }

    /// Records the last event under a key, and returns whether it differs from the one before.
    fn record_if_new(&self, object: &ClusterObject, key: String, what: String) -> bool {
        let cluster = cluster_key(object);
        let mut last_notes = self.last_notes.lock();
        last_notes.entry(cluster).or_default().insert(key, what.clone()) != Some(what)
    }

    /// Forgets the events of a cluster that is gone, so that they take no memory.
    pub(super) fn remove_cluster(&self, cluster: &str) {
        self.last_notes.lock().remove(cluster);
    }

    async fn publish(
        &self,
        object: &ClusterObject,
        type_: EventType,
        reason: &str,
        note: String,
        step: Option<&Step>,
    ) {
        let cluster = cluster_key(object);
        let member = step.map(member_ids).filter(|it| !it.is_empty()).map(|it| it.join(", "));
        let step = step.map(step_kind);
        match type_ {
            EventType::Normal => tracing::info!(cluster, step, member, reason, "{note}"),
            EventType::Warning => tracing::warn!(cluster, step, member, reason, "{note}"),
        }
        let event = Event {
            type_,
            reason: reason.to_owned(),
            // Kubernetes accepts at most 1 kB.
            note: Some(note.chars().take(900).collect()),
            // Kubernetes counts events that differ only in the note as one, and shows the first
            // note. This field makes them differ.
            action: note.chars().take(128).collect(),
            secondary: None,
        };
        // A recorder publishes a repeated event as another occurrence of the first one, which keeps
        // its place in the list of `kubectl describe`. Steps have to be listed in the order in
        // which they were taken, so each of them gets a new recorder.
        let recorder = match step {
            Some(_) => &Recorder::new(self.kube.clone(), self.reporter.clone()),
            None => &self.recorder,
        };
        if let Err(error) = recorder.publish(&event, &object.object_ref(&())).await {
            tracing::debug!(%error, "an event could not be published");
        }
    }
}

/// The members that a step is about, so that the log can be filtered by member.
fn member_ids(step: &Step) -> Vec<String> {
    let ids = match step {
        Step::Start { nodes } => nodes.iter().map(|it| it.member).collect(),
        Step::Stop { member, .. } => member.iter().copied().collect(),
        Step::MoveLeader { from, .. } => vec![*from],
        Step::Upkeep(upkeep) => upkeep.paused_member().into_iter().collect(),
        Step::Remove { member, .. }
        | Step::Promote { member, .. }
        | Step::UpdatePeerUrls { member, .. } => vec![*member],
        Step::Found { .. }
        | Step::AddLearner { .. }
        | Step::ForgetNode { .. }
        | Step::Wait { .. }
        | Step::Blocked { .. }
        | Step::Done => Vec::new(),
    };
    ids.iter().map(ToString::to_string).collect()
}

/// The type and the reason of the event for a turn; `None` if the turn is not reported.
fn event_type_and_reason(turn: &Turn) -> Option<(EventType, &'static str)> {
    use EventType::{Normal, Warning};
    if !matches!(turn.step, Step::Blocked { .. } | Step::Done) && turn.outcome != Outcome::Done {
        return None;
    }
    Some(match &turn.step {
        Step::Found { .. } => (Normal, "Founding"),
        Step::Start { .. } => (Normal, "Starting"),
        Step::Stop { .. } => (Normal, "Stopping"),
        Step::MoveLeader { .. } => (Normal, "MovingLeader"),
        Step::Remove { .. } => (Warning, "RemovingMember"),
        Step::AddLearner { .. } => (Normal, "AddingLearner"),
        Step::Promote { .. } => (Normal, "Promoting"),
        Step::UpdatePeerUrls { .. } => (Normal, "MovingMember"),
        Step::ForgetNode { .. } => (Normal, "ForgettingNode"),
        Step::Upkeep(upkeep) => (Normal, upkeep.operation()),
        Step::Blocked { why } => (Warning, why.reason()),
        Step::Done => (Normal, "Ready"),
        Step::Wait { .. } => return None,
    })
}

fn advice(object: &ClusterObject, text: &str) -> String {
    kubectl_advice(&object.namespace().unwrap_or_default(), &object.name_any(), text)
}
