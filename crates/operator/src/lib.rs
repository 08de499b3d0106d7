//! The Kubernetes operator. For each `EtcdCluster` resource it observes the cluster, plans one step
//! and carries it out, again and again. The planner is the same as in `quorate up`.
//!
//! The modules are declared in layers, and none imports a later layer. The first four layers call
//! neither the API server nor a member, and read no clock.

// The resource, and the names of everything that belongs to it.
pub mod crd;
pub mod names;
pub mod resource;

// One cluster, and the objects that it should have.
mod cluster;
mod objects;

// What a turn has read, why it may fail, and what is kept between turns.
mod error;
mod memory;
mod readings;
mod upgrade_gate;

// The decisions that only Kubernetes calls for, the observation for the planner, and the report.
mod decide;
mod observation;
pub mod status;

// The calls to the API server and to the members.
mod read;
mod write;

// The executor joins all of the above into a turn.
mod pods;

// The controller takes the turns of all clusters, in the process that holds the Lease.
mod controller;
mod options;
mod run;

// How commands read the resources and write requests on them.
pub mod cluster_client;

// For tests only.
#[cfg(any(test, feature = "paper"))]
pub mod paper;
#[cfg(test)]
mod stories;

pub use memory::announcer::ProblemEvent;
pub use objects::certificates::bundle_of;
pub use options::{LeaseRef, Options};
pub use run::{OperatorError, run};
