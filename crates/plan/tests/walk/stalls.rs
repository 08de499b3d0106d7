//! Walks with disks that hang, in clusters that may be idle, so that only a proof shows it (safety 14).

use quorate_cluster::{Observed, Wanted};
use quorate_plan::next_step;
use quorate_plan::proof::discount_unproven;

use super::faults;
use super::search::Walk;
use super::world::{Blind, Disks, Mode, Node, Proc, Who, World, member_id};

pub(super) fn hides_stall(node: &Node) -> bool {
    matches!(node.proc, Proc::Running { mode: Mode::Stalled { shows: false }, .. })
}

impl World {
    /// Whether the next step is still planned without the members that fail their proof.
    pub(super) fn passes_proof(&self, blind: Blind) -> bool {
        self.disks != Disks::Hang
            || !self.nodes().iter().any(hides_stall)
            || self.confirms_step(&self.wanted(), self.observe(blind))
    }

    /// The same for any spec and observation of this world.
    pub(super) fn confirms_step(&self, wanted: &Wanted, mut seen: Observed) -> bool {
        let step = next_step(wanted, &seen);
        let working = self.nodes().iter().enumerate().filter(|(_, it)| self.lives(it));
        let proven = working.map(|(i, _)| member_id(i, Who::Current)).collect();
        discount_unproven(wanted, &mut seen, &step, &proven);
        next_step(wanted, &seen) == step
    }

    /// The world after an entry was proposed. If it is committed, each stall shows.
    pub(super) fn with_new_entry(mut self) -> World {
        let has_quorum = self.has_quorum();
        for node in self.nodes_mut().iter_mut().filter(|it| has_quorum && hides_stall(it)) {
            if let Proc::Running { mode, .. } = &mut node.proc {
                (*mode, node.late) = (Mode::Stalled { shows: true }, false);
            }
        }
        self
    }
}

#[test]
fn no_step_counts_on_a_member_whose_disk_hangs() {
    for (wanted, spare) in [(1, 1), (3, 0), (4, 0)] {
        Walk::run(World { disks: Disks::Hang, ..World::new(wanted, spare) }, faults(2));
    }
}

#[test]
#[should_panic(expected = "cost the quorum")]
fn without_proofs_a_hung_disk_costs_the_quorum() {
    Walk::run(World { disks: Disks::HangWithoutProofs, ..World::new(3, 0) }, 2);
}
