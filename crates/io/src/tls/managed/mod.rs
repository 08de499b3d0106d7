//! The certificates that a reconciler manages for a cluster.
//!
//! ```text
//! own CA, cert-manager, or certificates of yours ──┐
//!                        the stored bundles ───────┼──> reconcile ──> bundles to store
//!              what the members have loaded ───────┘
//! ```
//!
//! Members never read an issuer's files directly. They read a copy, which gets a certificate only
//! when it is verified and all members trust its CA. Nothing here does I/O or reads the clock.

mod authority;
mod bundle;
mod expiry;
mod rotation;

pub use authority::{AUTHORITY_FILE, Authority};
pub use bundle::{Bundle, BundleName, Bundles, CERTIFICATE_FILE, KEY_FILE, Purpose};
pub use expiry::{Expiring, Expiry};
pub use rotation::{CertificateRequest, Issuer, Reconciled, RotationPhase, reconcile};

/// Why certificates cannot be issued or used. The text says what to do, and never quotes a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(pub String);

const DAY: std::time::Duration = std::time::Duration::from_hours(24);
