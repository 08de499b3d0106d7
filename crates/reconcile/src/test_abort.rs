//! Kills this process during a step, if the environment variable `QUORATE_TEST_ABORT` says so.
//! Tests use this to check that the next `quorate up` continues from there.
//!
//! `QUORATE_TEST_ABORT=remove:before` kills this process, as `kill -9` would, just before it
//! removes a member. `found:2` kills it just after it has started the second node of a new cluster.

pub use quorate_io::test_abort::abort_if_requested;
use quorate_plan::Step;

use crate::step_kind;

/// Kills this process if `QUORATE_TEST_ABORT` names this step and `before`.
pub fn abort_before(step: &Step) {
    abort_if_requested(step_kind(step), "before");
}

/// Kills this process if `QUORATE_TEST_ABORT` names this step and `after`.
pub fn abort_after(step: &Step) {
    abort_if_requested(step_kind(step), "after");
}

/// Kills this process if `QUORATE_TEST_ABORT` is `found:COUNT`. `count` is how many nodes of a new
/// cluster were started so far.
pub fn abort_after_founder_start(count: usize) {
    abort_if_requested("found", &count.to_string());
}
