//! The commands `quorate promote` and `quorate hand-over`. They ask the cluster's leader, which does the work.

pub(super) mod hand_over;
pub(super) mod promote;
mod target;
