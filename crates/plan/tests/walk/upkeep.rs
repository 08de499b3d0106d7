//! The sizes of the stores would multiply the states of the walk. Instead, each state in which the
//! planner does not act is planned once more, with all stores fragmented (safety 47).

use quorate_cluster::{DataVolume, Observed, ObservedStore, Timestamp, Wanted, quorum};
use quorate_plan::{Step, Upkeep, next_step};

use super::stalls::hides_stall;
use super::world::{Disks, World, index};

pub(super) fn check_defragmentation(w: &World, mut wanted: Wanted, mut seen: Observed) {
    wanted.upkeep.unused_seconds = 0;
    let volume = DataVolume {
        capacity_bytes: 1 << 40,
        free_bytes: 1 << 39,
        has_etcd_file: true,
        is_defragmenting: false,
    };
    for node in seen.nodes.keys() {
        seen.stores.insert(node.clone(), ObservedStore::default());
        seen.upkeep.volumes.insert(node.clone(), volume);
        seen.upkeep.fragmented_since.insert(node.clone(), Timestamp(0));
    }
    let step = next_step(&wanted, &seen);
    let Step::Upkeep(Upkeep::Defragment { node, .. }) = step else {
        assert!(
            w.voters() < 3 || step != Step::Done,
            "no member of a sound cluster is defragmented\n{w}"
        );
        return;
    };
    if w.disks != Disks::Work && !w.confirms_step(&wanted, seen) {
        return;
    }
    let is_follower = w.nodes()[index(&node)].entry.is_some_and(|it| !it.leads);
    // Only the others give a proof, because pausing a member whose disk hangs takes no vote away.
    let is_hung = hides_stall(&w.nodes()[index(&node)]);
    let can_be_spared =
        w.living_voters() + usize::from(is_hung) == w.voters() && w.voters() > quorum(w.voters());
    assert!(is_follower && can_be_spared, "safety 47: {node} is defragmented\n{w}");
}
