//! When the report of a second operator leaves the status.

use quorate_plan::report::{Platform, Problem, ProblemKind};
use serde_json::json;

use super::{NOW, Story};
use crate::decide::other_operator::{detect_other_operator, note_removed_report};
use crate::memory::Memory;

impl Story {
    fn keeps_report(&self, memory: &mut Memory) -> bool {
        detect_other_operator(&self.cluster, memory, &self.raw);
        memory.problems.other_operator.is_some()
    }
}

#[test]
fn a_report_is_removed_once_in_ten_minutes_however_many_checks_come_first() {
    let (mut it, mut memory) = (Story::new(&json!({})), Memory::for_tests(NOW));
    let problem = Problem::new(ProblemKind::TwoOperators, "another image");
    it.status().problems.push(problem.render(&Platform::default()));
    assert!(!it.keeps_report(&mut memory), "in a check");
    assert!(!it.keeps_report(&mut memory), "in the fresh turn after it");
    note_removed_report(&it.cluster, &mut memory, it.raw.now);
    it.wait(599);
    assert!(it.keeps_report(&mut memory), "the other operator has put it back");
    note_removed_report(&it.cluster, &mut memory, it.raw.now);
    it.wait(1);
    assert!(!it.keeps_report(&mut memory));
}
