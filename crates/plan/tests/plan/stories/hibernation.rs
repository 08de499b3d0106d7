//! A cluster goes to sleep and wakes up (safety 51).

use quorate_cluster::NodeName;
use quorate_plan::hibernation::{DataOnStop, Hibernation, HibernationStage, HibernationStep};
use quorate_plan::{Obstacle, Step, WaitReason};

fn awake(has_successors: bool, has_backup_job: bool) -> Hibernation {
    let stage = HibernationStage::Awake { has_successors, has_backup_job };
    Hibernation { is_wanted: true, is_paused: false, stage }
}

fn recorded(nodes: &[(&str, DataOnStop)]) -> Hibernation {
    let remaining = nodes.iter().map(|(node, data)| (NodeName::from(*node), *data)).collect();
    Hibernation { stage: HibernationStage::Recorded { remaining }, ..awake(false, false) }
}

fn stop(nodes: &[&str]) -> HibernationStep {
    HibernationStep::StopNodes(nodes.iter().map(|it| NodeName::from(*it)).collect())
}

fn outage() -> Step {
    Step::Wait { what: WaitReason::Quorum("nobody answers".to_owned()), since: None }
}

#[test]
fn the_backup_job_ends_before_the_record_and_the_nodes_after_it() {
    let both = [("a", DataOnStop::Kept), ("b", DataOnStop::Kept)];
    for (facts, planned, expected) in [
        (awake(false, true), Step::Done, HibernationStep::StopBackupJob),
        (awake(false, false), Step::Done, HibernationStep::Record),
        (recorded(&both), Step::Done, stop(&["a", "b"])),
        // An operator that takes over half-way sees an outage, and goes on all the same.
        (recorded(&both[1..]), outage(), stop(&["b"])),
        (recorded(&[]), outage(), stop(&[])),
        (Hibernation { is_wanted: false, ..recorded(&[]) }, outage(), HibernationStep::Wake),
    ] {
        assert_eq!(facts.next_step(&planned), Some(expected), "{facts:?}");
    }
}

#[test]
fn a_cluster_with_work_to_do_stays_awake_and_keeps_its_backup_job() {
    for (facts, planned) in [
        (awake(false, false), outage()),
        (awake(false, true), Step::Blocked { why: Obstacle::KeysDiffer }),
        (awake(true, true), Step::Done),
    ] {
        assert_eq!(facts.next_step(&planned), Some(HibernationStep::AwaitHealth), "{facts:?}");
    }
    let taken_back = Hibernation { is_wanted: false, ..awake(false, false) };
    assert_eq!(taken_back.next_step(&Step::Done), Some(HibernationStep::StayAwake));
}

#[test]
fn a_node_whose_volume_would_go_with_it_is_not_stopped() {
    let facts = recorded(&[("a", DataOnStop::Lost), ("b", DataOnStop::Kept)]);
    assert_eq!(facts.next_step(&Step::Done), Some(stop(&["b"])));
}

#[test]
fn a_pause_lets_no_hibernation_begin_and_no_node_stop() {
    let paused = |it| Hibernation { is_paused: true, ..it };
    assert_eq!(paused(awake(false, false)).next_step(&Step::Done), None);
    let half_way = paused(recorded(&[("a", DataOnStop::Kept)]));
    assert_eq!(half_way.next_step(&Step::Done), Some(stop(&[])));
}
