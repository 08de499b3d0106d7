//! The platforms on which Quorate runs nodes as processes of this machine.
//!
//! - [`nodes`] starts, observes and stops those processes.
//! - [`single`] runs all nodes of a cluster with it.
//! - [`hosts`] runs only this machine's share of a cluster with it, and agrees with the other hosts.
//!
//! `checks` has what both check before they start a node.

pub(crate) mod checks;
pub mod hosts;
pub mod nodes;
pub mod single;
