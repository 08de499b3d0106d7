//! The sizes of the stores would multiply the states of the walk. Instead, each state is planned once
//! more with all stores fragmented: as if its members were external (safety 58), and, if the planner does
//! not act, by the planner itself (safety 47).

use quorate_cluster::{DataVolume, NodeName, Observed, ObservedStore, Timestamp, Wanted, quorum};
use quorate_plan::{Step, Upkeep, care, next_step};

use super::stalls::hides_stall;
use super::world::{Disks, World, index};

pub(super) fn check(w: &World, mut wanted: Wanted, mut seen: Observed, is_acting: bool) {
    wanted.upkeep.unused_seconds = 0;
    let volume = DataVolume {
        capacity_bytes: 1 << 40,
        free_bytes: 1 << 39,
        has_etcd_file: true,
        is_defragmenting: false,
    };
    let store = ObservedStore { quota_bytes: Some(1 << 30), ..ObservedStore::default() };
    for node in seen.nodes.keys() {
        seen.stores.insert(node.clone(), store.clone());
        seen.upkeep.volumes.insert(node.clone(), volume);
        seen.upkeep.fragmented_since.insert(node.clone(), Timestamp(0));
    }
    check_care(w, &wanted, &seen);
    if is_acting {
        return;
    }
    let step = next_step(&wanted, &seen);
    let Step::Upkeep(Upkeep::Defragment { node, .. }) = step else {
        assert!(
            w.voters() < 3 || step != Step::Done,
            "no member of a sound cluster is defragmented\n{w}"
        );
        return;
    };
    if w.disks == Disks::Work || w.confirms_step(&wanted, seen) {
        assert!(can_pause(w, &node), "safety 47: {node} is defragmented\n{w}");
    }
}

/// Whatever is broken, an agent of external members changes neither the member list nor a process.
fn check_care(w: &World, wanted: &Wanted, seen: &Observed) {
    match care::next_step(wanted, seen).into() {
        // A disk that hangs unseen is found by the proof, which all reconcilers take alike.
        Step::Upkeep(Upkeep::Defragment { node, .. }) => assert!(
            w.disks != Disks::Work || can_pause(w, &node),
            "safety 58: {node} is defragmented\n{w}"
        ),
        Step::MoveLeader { .. } | Step::Wait { .. } | Step::Done => {}
        step => panic!("safety 58: external members get the step {step:?}\n{w}"),
    }
}

fn can_pause(w: &World, node: &NodeName) -> bool {
    let is_follower = w.nodes()[index(node)].entry.is_some_and(|it| !it.leads);
    // Only the others give a proof, because pausing a member whose disk hangs takes no vote away.
    let is_hung = hides_stall(&w.nodes()[index(node)]);
    is_follower
        && w.living_voters() + usize::from(is_hung) == w.voters()
        && w.voters() > quorum(w.voters())
}
