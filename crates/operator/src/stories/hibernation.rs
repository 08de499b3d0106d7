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
    let mut it = Story::new(&json!({"hibernated": true}));
    assert_eq!(it.hibernation_step(true), HibernationStep::StopBackupJob);
    assert_eq!(it.hibernation_step(false), HibernationStep::Record);
    it.status().hibernated = true;
    assert_eq!(it.hibernation_step(false), HibernationStep::StopNodes([1, 2, 3].map(node).into()));
    it.raw.pods.clear();
    assert_eq!(it.hibernation_step(false), HibernationStep::StopNodes(Vec::new()));
    it.cluster.object.spec.hibernated = Some(false);
    assert_eq!(it.hibernation_step(false), HibernationStep::Wake);
    it.status().hibernated = false;
    assert_eq!(it.hibernation_step(false), HibernationStep::StayAwake);
}

#[test]
fn a_pod_stays_if_its_data_would_go_with_it() {
    let mut it = Story::new(&json!({"hibernated": true}));
    it.status().hibernated = true;
    it.delete_claim("c-1-first");
    it.status().places.get_mut(&node(2)).unwrap().volume = None;
    assert_eq!(it.hibernation_step(false), HibernationStep::StopNodes(vec![node(3)]));
}

#[test]
fn a_replacement_that_the_planner_does_not_see_yet_comes_first() {
    let mut it = Story::new(&json!({"hibernated": true}));
    it.request(1);
    it.choose_successors();
    assert_eq!(it.hibernation_step(false), HibernationStep::AwaitHealth);
}
