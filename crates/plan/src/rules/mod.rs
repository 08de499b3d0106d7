//! The rules of the planner, in files by subject. The order in which they are asked is in
//! [`RULES`](super::RULES).
//!
//! No file imports another one of this folder, so that each can be read and changed on its own.
//! What several of them need is in the modules of `crates/plan/src/`.

pub(super) mod compaction;
pub(super) mod join;
pub(super) mod repair;
pub(super) mod restart;
pub(super) mod scale_down;
pub(super) mod unreachable;
pub(super) mod update;
pub(super) mod upkeep;
