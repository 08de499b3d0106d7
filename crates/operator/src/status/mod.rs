//! The status of an `EtcdCluster` resource and its Events. Nothing is read or written here.
//!
//! `facts` gathers what the planner's report needs, and `report`, `conditions` and `events` format
//! that report. Readers of the status, such as the kubectl plugin, get their [`Verdict`] from it.

pub(crate) mod availability;
mod conditions;
mod encoding;
pub(crate) mod events;
pub(crate) mod facts;
mod fields;
mod last_report;
mod operation;
pub(crate) mod problems;
pub(crate) mod report;
mod verdict;

pub use fields::*;
pub use verdict::{NO_OPERATOR, Sighting, Verdict};
