//! A member is removed on request only once its successor has a place (safety 22).

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::{MemberId, NodeName, ReplaceRequest};
use serde_json::{Value, json};

use super::{NOW, Story, node, pod};
use crate::decide::places::choose_places;
use crate::decide::successors::{
    TrialAction, plan_trials, record_for_planner, with_present_successors,
};
use crate::names::MEMBER_CONTAINER;
use crate::resource::status::Successor;

impl Story {
    pub(super) fn request(&mut self, id: u64) {
        let request = ReplaceRequest { member: Some(MemberId(id)), at: NOW };
        self.status().requests.insert(node(id), request);
    }

    /// Records the successors, and returns the nodes that have one.
    pub(super) fn choose_successors(&mut self) -> Vec<NodeName> {
        let status = with_present_successors(&self.cluster, &self.raw, || Ok(7)).unwrap();
        *self.status() = status;
        let places = self.cluster.status().places.iter();
        places
            .filter(|(_, place)| place.successor.is_some())
            .map(|(node, _)| node.clone())
            .collect()
    }

    fn successor(&mut self, id: u64) -> &mut Successor {
        self.status().places.get_mut(&node(id)).unwrap().successor.as_mut().unwrap()
    }

    fn trial_pod(&mut self, id: u64, machine: &str, status: &Value) -> [Pod; 1] {
        [pod(&self.successor(id).trial_pod(), machine, status)]
    }

    fn pass_trial(&mut self, id: u64) {
        let volume = self.successor(id).volume.clone().unwrap();
        self.add_claim(&volume, None);
        let now = self.raw.now;
        self.successor(id).tried_at = Some(now);
    }

    fn trials(&self, pods: &[Pod]) -> Vec<String> {
        let describe = |action| match action {
            TrialAction::Begin { node, .. } => format!("begin {node}"),
            TrialAction::Delete(pod) => {
                assert!(pod.name_any().ends_with("-trial"));
                "delete the pod".to_owned()
            }
            TrialAction::Accept { node, machine, is_same_machine } => {
                let again = if is_same_machine { " again" } else { "" };
                format!("accept {node} on {}{again}", machine.unwrap())
            }
            TrialAction::Report { node, .. } => format!("report {node}"),
        };
        plan_trials(&self.cluster, &self.raw, pods).into_iter().map(describe).collect()
    }

    fn planner_sees_request(&self, id: u64) -> bool {
        record_for_planner(&self.cluster, &self.raw).requests.contains_key(&node(id))
    }
}

fn ended(phase: &str, exit_code: i32) -> Value {
    json!({"phase": phase, "containerStatuses": [{
        "name": MEMBER_CONTAINER, "image": "image", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"terminated": {"exitCode": exit_code}},
    }]})
}

/// A request for the first node, whose successor is recorded.
fn requested() -> Story {
    let mut story = Story::new(&json!({"replicas": 3}));
    story.request(1);
    assert_eq!(story.choose_successors(), [node(1)]);
    story
}

#[test]
fn the_planner_sees_a_request_only_after_the_trial_has_succeeded() {
    let mut story = requested();
    assert_eq!(story.trials(&[]), ["begin c-1"]);

    let starting = story.trial_pod(1, "m4", &json!({"phase": "Pending"}));
    assert!(story.trials(&starting).is_empty() && !story.planner_sees_request(1));

    let succeeded = story.trial_pod(1, "m4", &ended("Succeeded", 0));
    assert_eq!(story.trials(&succeeded), ["delete the pod", "accept c-1 on m4"]);

    story.pass_trial(1);
    assert!(story.trials(&[]).is_empty() && story.planner_sees_request(1));
}

#[test]
fn the_new_member_gets_the_place_that_was_tried() {
    let mut story = requested();
    story.pass_trial(1);
    let tried = story.successor(1).place();

    story.members().retain(|member| member.id != MemberId(1));
    story.raw.pods.remove("c-1-first");
    assert_eq!(story.choose_successors(), [node(1)]);
    choose_places(&mut story.cluster, &story.raw, || Ok(8)).unwrap();
    assert_eq!(story.cluster.place(&node(1)), Some(&tried));
}

#[test]
fn a_successor_on_the_same_machine_is_told_apart() {
    let mut story = requested();
    let succeeded = story.trial_pod(1, "m1", &ended("Succeeded", 0));
    assert_eq!(story.trials(&succeeded), ["delete the pod", "accept c-1 on m1 again"]);
}

#[test]
fn a_trial_without_a_machine_is_reported_after_a_moment_and_removes_nobody() {
    let mut story = requested();
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    let waiting = story.trial_pod(1, "", &json!({"phase": "Pending", "conditions": [condition]}));
    assert!(story.trials(&waiting).is_empty());

    story.wait(11);
    assert_eq!(story.trials(&waiting), ["report c-1"]);
    assert!(!story.planner_sees_request(1));
}

#[test]
fn a_trial_that_has_failed_is_repeated_after_a_minute() {
    let mut story = requested();
    let failed = story.trial_pod(1, "m4", &ended("Failed", 1));
    story.wait(11);
    assert_eq!(story.trials(&failed), ["report c-1"]);
    story.wait(50);
    assert_eq!(story.trials(&failed), ["delete the pod", "report c-1"]);
}

#[test]
fn a_success_counts_neither_for_long_nor_for_another_spec_nor_without_its_volume() {
    let changes: [fn(&mut Story); 3] = [
        |story| story.wait(60),
        |story| story.cluster.object.metadata.generation = Some(2),
        |story| story.raw.claims.retain(|name, _| name.ends_with("-first")),
    ];

    for change in changes {
        let mut story = requested();
        story.pass_trial(1);
        change(&mut story);
        assert!(!story.planner_sees_request(1));
        story.choose_successors();
        assert_eq!(story.successor(1).tried_at, None);
        assert_eq!(story.trials(&[]), ["begin c-1"]);
    }
}

#[test]
fn voters_that_serve_take_turns_and_a_silent_one_does_not_wait() {
    let mut story = requested();
    story.request(2);
    assert_eq!(story.choose_successors(), [node(1)]);
    story.raw.statuses.remove(&node(2));
    assert_eq!(story.choose_successors(), [node(1), node(2)]);
}

#[test]
fn a_request_that_is_taken_back_leaves_no_successor_and_no_pod() {
    let mut story = requested();
    let trial = story.trial_pod(1, "m4", &json!({"phase": "Pending"}));
    story.status().requests.clear();
    assert!(story.choose_successors().is_empty());
    assert_eq!(story.trials(&trial), ["delete the pod"]);
}

#[test]
fn a_member_without_a_volume_to_lose_needs_no_trial() {
    let mut story = Story::new(&json!({"replicas": 3}));
    story.request(1);
    story.raw.claims.remove("c-1-first");
    assert!(story.choose_successors().is_empty() && story.planner_sees_request(1));
}
