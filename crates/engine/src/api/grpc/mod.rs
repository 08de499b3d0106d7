//! The parts of gRPC that belong to none of etcd's services: the table of methods, the framing of
//! calls, their timeouts and statuses, and the standard services for health and reflection.

pub(super) mod health;
pub(super) mod methods;
pub(super) mod reflection;
pub(super) mod status;
pub(super) mod timeout;
pub(super) mod unary;

/// The size of the header of each gRPC message: one byte that says whether it is compressed, and
/// four for its length.
pub(super) const MESSAGE_HEADER_BYTES: usize = 5;
