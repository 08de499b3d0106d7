//! The parts of the operating system that the engine uses: files, connections between members,
//! threads, locks and random numbers.
//!
//! Normally these are thin wrappers around those of the operating system (`system.rs`). With the
//! feature `simulation` they are simulated (`simulated/`): a run has one thread, a virtual clock
//! and one seed for all random numbers. So the same seed always gives the same run, including its
//! power losses, partitions and slow disks. The log, the checkpoint, raft and the transport use the
//! operating system only through this module, so their code is the same in both cases.
//!
//! Code that runs on a thread of its own, such as the writer of the log, is an `async` function.
//! Normally its thread runs it to the end, and the functions that it awaits block the thread. In a
//! simulation, where there is only one thread, it runs as a coroutine.

#[cfg(not(feature = "simulation"))]
mod freeing;
#[cfg(feature = "simulation")]
pub mod simulated;
#[cfg(not(feature = "simulation"))]
mod system;

#[cfg(feature = "simulation")]
pub use simulated::net::BoundPort;
#[cfg(feature = "simulation")]
pub(crate) use simulated::{anonymous_memory_bytes, disk, locks, net, random, threads};
#[cfg(not(feature = "simulation"))]
pub use system::net::BoundPort;
#[cfg(not(feature = "simulation"))]
pub(crate) use system::{anonymous_memory_bytes, disk, locks, net, random, threads};

/// A bug that a simulation can switch on in the engine, to prove that its checks find such bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Votes are not saved.
    VoteNotSaved,
    /// Only the first membership is written to the checkpoint, and later ones are not.
    MembershipNotSaved,
    /// Some members apply the operations of a transaction in reverse order.
    TxnOrderDiffers,
    /// A new leader does not give the leases their full TTL again, so they expire too early.
    LeasesNotExtended,
    /// A leader does not confirm its leadership before it serves a linearizable read.
    LeadershipNotConfirmed,
    /// A leader that cannot reach a quorum keeps sending heartbeats.
    QuorumNotChecked,
    /// The time without a quorum counts against the TTL of leases.
    OutageCountsForLeases,
    /// A member whose disk hangs keeps the leadership and its clients.
    StallIgnored,
    /// The read index is what the leader has reported as applied, or has announced to a follower.
    ReadIndexBehindState,
    /// A member does not report that a long message is still arriving, so its sender gives up.
    ProgressNotReported,
    /// A start leaves it to openraft to purge a log that ends before the state.
    GapBeforeStateKept,
}

/// Whether this bug is switched on. Without the feature `simulation`, none is.
#[cfg(not(feature = "simulation"))]
pub(crate) const fn is_injected(_: InjectedBug) -> bool {
    false
}
#[cfg(feature = "simulation")]
pub(crate) use simulated::is_injected;
