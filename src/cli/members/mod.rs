//! The commands for those who run the members themselves.

pub(super) mod convert;
pub(super) mod etcd;
pub(super) mod node;
pub(super) mod render;
