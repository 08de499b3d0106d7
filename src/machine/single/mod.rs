//! Runs all nodes of a cluster on one machine.

pub(crate) mod run;
pub(crate) mod succession;
mod turn;

pub use turn::LocalTurn;
