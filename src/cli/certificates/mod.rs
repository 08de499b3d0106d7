//! The commands for a cluster's certificates.

pub(super) mod cert;
pub(super) mod check_certs;
pub(super) mod create_ca;
pub(super) mod rotate_ca;
