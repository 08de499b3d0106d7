//! A hibernation that could begin in any state would multiply the states of the walk. Instead, each state
//! is asked whether one would begin, and those few are put to sleep and woken up on the side (safety 51).

use quorate_plan::Step;
use quorate_plan::hibernation::{DataOnStop, Hibernation, HibernationStage, HibernationStep};

use super::acts::{Act, Plan};
use super::check_memory;
use super::world::{Blind, Data, Disks, Kind, Node, Proc, Who, World, index, name};

/// More than all nodes need to start and to catch up.
const MAX_WAKE_EVENTS: usize = 40;

pub(super) fn check_hibernation(w: &World, planned: &Step) {
    let stage = HibernationStage::Awake { has_successors: false, has_backup_job: false };
    if wanted(stage).next_step(planned) == Some(HibernationStep::Record) {
        hibernate(w);
    }
}

fn wanted(stage: HibernationStage) -> Hibernation {
    Hibernation { is_wanted: true, is_paused: false, stage }
}

fn hibernate(healthy: &World) {
    let is_sound = |n: &Node| {
        n.entry.is_none_or(|it| {
            it.voter && !n.gone && matches!(n.data, Data::Of { who: Who::Current, .. })
        })
    };
    assert!(
        healthy.stranger.is_none() && healthy.nodes().iter().all(is_sound),
        "safety 51: a hibernation begins, and not all members are voters with data\n{healthy}"
    );
    let mut w = *healthy;
    w.latch();
    // Somebody may delete a volume after the record.
    for i in nodes_to_stop(&w) {
        let mut deleted = w;
        deleted.nodes[i].gone = true;
        assert!(!nodes_to_stop(&deleted).contains(&i), "safety 51: data goes with its pod\n{w}");
    }
    // A hibernation may be taken back half-way. What else is under way is the main walk's matter.
    let is_quiet = w.disks == Disks::Work && w.events(true).is_empty();
    // Each node is stopped on a new decision, as if the operator had restarted in between.
    while let Some(&i) = nodes_to_stop(&w).first() {
        if is_quiet {
            wake(w, healthy);
        }
        w.end(i, None);
        w.settle();
    }
    assert!(w.living_voters() == 0, "safety 51: a member stays awake\n{w}");
    wake(w, healthy);
}

fn nodes_to_stop(w: &World) -> Vec<usize> {
    let running = w.nodes().iter().enumerate().filter(|(_, it)| it.proc != Proc::Stopped);
    let remaining = running
        .map(|(i, it)| (name(i), if it.gone { DataOnStop::Lost } else { DataOnStop::Kept }))
        .collect();
    let facts = wanted(HibernationStage::Recorded { remaining });
    match facts.next_step(&w.step(Blind::Not)) {
        Some(HibernationStep::StopNodes(nodes)) => nodes.iter().map(index).collect(),
        other => panic!("safety 51: {other:?} during a hibernation\n{w}"),
    }
}

/// The planner has to bring the same members back by starts alone.
fn wake(mut w: World, before: &World) {
    for _ in 0..MAX_WAKE_EVENTS {
        let next = match (w.events(true).first(), Plan::of(&w.step(Blind::Not))) {
            (Some(next), _) => Some(*next),
            (None, Plan::Act(act)) if act.kind == Kind::Start || !concerns_member(&w, &act) => {
                w.execute(&act, false)
            }
            (None, Plan::Done) if w.living_voters() == before.voters() => return,
            (None, _) => None,
        };
        let Some(next) = next else { break };
        check_memory(&w, &next);
        w = next;
    }
    panic!("safety 51: does not wake up whole: {}\n{before}\n{w}", w.step(Blind::Not));
}

/// A node that was left over may have to be stopped and forgotten.
fn concerns_member(w: &World, act: &Act) -> bool {
    w.nodes().iter().zip(act.parts).any(|(node, part)| node.entry.is_some() && part.is_some())
}

#[test]
#[should_panic(expected = "not all members are voters with data")]
fn a_hibernation_of_a_cluster_that_lacks_data_is_noticed() {
    let mut w = World::new(3, 0);
    w.nodes[0].entry = Some(super::acts::added(false));
    check_hibernation(&w, &Step::Done);
}
