//! Keeps one client connection from taking what the others need.
//!
//! [`fair_share`] divides any resource among connections. The other files use it for the memory of
//! responses, for places in raft's queues, and for the threads of long reads.

pub(super) mod charged_body;
pub(super) mod fair_share;
pub(super) mod memory_budget;
pub(super) mod proposal_queue;
pub(super) mod read_threads;
mod response_memory;
