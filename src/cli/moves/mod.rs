//! The commands that move a cluster from etcd and back: in place with `adopt` and `release`, or through a
//! standby with `promote` and `hand-over`, which ask its leader to do the work.

pub(super) mod adopt;
pub(super) mod hand_over;
pub(super) mod promote;
pub(super) mod release;
mod target;
