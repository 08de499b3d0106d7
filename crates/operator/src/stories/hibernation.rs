//! What the pods and claims of a cluster mean for its hibernation (safety 51).

use quorate_plan::Step;
use quorate_plan::hibernation::HibernationStep;
use serde_json::json;

use super::{Story, node};
use crate::decide::hibernation::hibernation_facts;

impl Story {
    fn hibernation_step(&self, has_backup_job: bool) -> HibernationStep {
        hibernation_facts(&self.cluster, &self.raw, has_backup_job).next_step(&Step::Done).unwrap()
    }
}

#[test]
fn a_cluster_sleeps_and_wakes_up() {
    let mut story = Story::new(&json!({"hibernated": true}));
    assert_eq!(story.hibernation_step(true), HibernationStep::StopBackupJob);
    assert_eq!(story.hibernation_step(false), HibernationStep::Record);

    story.status().hibernated = true;
    assert_eq!(
        story.hibernation_step(false),
        HibernationStep::StopNodes([1, 2, 3].map(node).into())
    );
    story.raw.pods.clear();
    assert_eq!(story.hibernation_step(false), HibernationStep::StopNodes(Vec::new()));

    story.cluster.object.spec.hibernated = Some(false);
    assert_eq!(story.hibernation_step(false), HibernationStep::Wake);
    story.status().hibernated = false;
    assert_eq!(story.hibernation_step(false), HibernationStep::StayAwake);
}

#[test]
fn a_pod_stays_if_its_data_would_go_with_it() {
    let mut story = Story::new(&json!({"hibernated": true}));
    story.status().hibernated = true;
    story.delete_claim("c-1-first");
    story.status().places.get_mut(&node(2)).unwrap().volume = None;
    assert_eq!(story.hibernation_step(false), HibernationStep::StopNodes(vec![node(3)]));
}

#[test]
fn a_replacement_that_the_planner_does_not_see_yet_comes_first() {
    let mut story = Story::new(&json!({"hibernated": true}));
    story.request(1);
    story.choose_successors();
    assert_eq!(story.hibernation_step(false), HibernationStep::AwaitHealth);
}
