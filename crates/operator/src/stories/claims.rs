//! Only claims that are empty, or have the data of a removed member, are deleted (safety 13).

use kube::ResourceExt;
use serde_json::json;

use super::{NOW, Story};
use crate::decide::claims::{ClaimAction, claim_to_give_up, goes_with_cluster, plan_pruning};
use crate::names::{CLUSTER_ID_ANNOTATION, KEPT_ANNOTATION, SET_ASIDE_AT_ANNOTATION};

const QUOTA_REFUSAL: &str = "exceeded quota: q, requested: persistentvolumeclaims=1, \
                             used: persistentvolumeclaims=4, limited: persistentvolumeclaims=4";

impl Story {
    /// Adds the claim of a member that is not in the list.
    fn add_former_claim(&mut self, name: &str, annotation: &str, value: impl Into<String>) {
        self.add_claim(name, Some(9)).annotations_mut().insert(annotation.to_owned(), value.into());
    }

    fn pruning(&self) -> Vec<String> {
        let describe = |action| match action {
            ClaimAction::Delete(claim) => format!("delete {}", claim.name_any()),
            ClaimAction::SetAside { claim, at } => {
                format!("set {} aside at +{}", claim.name_any(), at - NOW.0)
            }
        };
        plan_pruning(&self.cluster, &self.raw).into_iter().map(describe).collect()
    }

    fn given_up_for(&self, refusal: &str) -> Option<String> {
        claim_to_give_up(&self.cluster, &self.raw, refusal).map(ResourceExt::name_any)
    }
}

#[test]
fn each_node_keeps_the_claim_of_its_last_removed_member() {
    let mut story = Story::new(&json!({}));
    assert!(story.pruning().is_empty());

    story.add_former_claim("c-1-old", SET_ASIDE_AT_ANNOTATION, "1");
    story.add_former_claim("c-2-old", SET_ASIDE_AT_ANNOTATION, "2");
    assert!(story.pruning().is_empty());

    story.add_claim("c-1-new", Some(8));
    assert_eq!(story.pruning(), ["set c-1-new aside at +0", "delete c-1-old"]);

    story.cluster.object.spec =
        Story::new(&json!({"remediation": {"keepAside": 2}})).cluster.object.spec;
    assert_eq!(story.pruning(), ["set c-1-new aside at +0"]);
}

#[test]
fn a_clock_that_was_ahead_does_not_make_the_newest_claim_the_oldest() {
    let mut story = Story::new(&json!({}));
    story.add_former_claim("c-1-old", SET_ASIDE_AT_ANNOTATION, (NOW.0 + 500).to_string());
    story.add_claim("c-1-new", Some(8));
    assert_eq!(story.pruning(), ["set c-1-new aside at +501", "delete c-1-old"]);
}

#[test]
fn nothing_is_deleted_without_a_quorum() {
    let mut story = Story::new(&json!({}));
    story.add_claim("c-1-empty", None);
    assert_eq!(story.pruning(), ["delete c-1-empty"]);

    story.lose_quorum();
    assert!(story.pruning().is_empty());
    assert_eq!(story.given_up_for(QUOTA_REFUSAL), None);
}

#[test]
fn the_empty_claim_of_a_successor_stays_until_its_request_is_taken_back() {
    let mut story = Story::new(&json!({}));
    story.request(1);
    let nodes = story.choose_successors();
    let next = story.status().places[&nodes[0]].successor.clone().unwrap().volume.unwrap();
    story.add_claim(&next, None);
    assert!(story.pruning().is_empty());

    story.status().requests.clear();
    story.choose_successors();
    assert_eq!(story.pruning(), [format!("delete {next}")]);
}

#[test]
fn data_that_may_exist_nowhere_else_is_kept_even_under_a_full_quota() {
    let mut story = Story::new(&json!({}));
    story.add_former_claim("c-1-foreign", CLUSTER_ID_ANNOTATION, "c2");
    story.add_former_claim("c-1-recovered", KEPT_ANNOTATION, "c0");
    story.add_claim("c-1-copy", Some(1));
    assert!(story.pruning().is_empty());
    assert_eq!(story.given_up_for(QUOTA_REFUSAL), None);
}

#[test]
fn a_full_quota_costs_an_empty_claim_first_and_then_the_oldest() {
    let mut story = Story::new(&json!({}));
    story.add_former_claim("c-1-newer", SET_ASIDE_AT_ANNOTATION, "2");
    story.add_former_claim("c-2-older", SET_ASIDE_AT_ANNOTATION, "1");
    assert_eq!(story.given_up_for(QUOTA_REFUSAL).as_deref(), Some("c-2-older"));

    story.add_claim("c-3-empty", None);
    assert_eq!(story.given_up_for(QUOTA_REFUSAL).as_deref(), Some("c-3-empty"));
    assert_eq!(story.given_up_for("the label team is required"), None);
}

#[test]
fn a_deleted_cluster_takes_only_its_own_claims_with_it() {
    let mut story = Story::new(&json!({"deletionPolicy": "Delete"}));
    story.add_former_claim("c-1-old", SET_ASIDE_AT_ANNOTATION, "1");
    story.add_former_claim("c-1-foreign", CLUSTER_ID_ANNOTATION, "c2");
    story.add_claim("c-2-unlabelled", Some(9)).labels_mut().clear();

    let claims = story.raw.claims.values();
    let kept = claims.filter(|claim| !goes_with_cluster(&story.cluster.object, claim));
    assert_eq!(
        kept.map(ResourceExt::name_any).collect::<Vec<_>>(),
        ["c-1-foreign", "c-2-unlabelled"]
    );
}
