//! The errors of `quorate up`, of its checks and of `quorate install`. They are told apart only as far
//! as the loop and the exit codes need it.

use std::error::Error;
use std::io;

use super::LocalError;
use super::home::ClusterHomeError;
use super::network::ExistingMember;

/// The error for invalid input. Its text is printed as one line after `error: `.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BadInput(pub(crate) String);

/// Why a cluster cannot be checked, installed or run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// Trying again with the same input is of no use.
    #[error(transparent)]
    BadInput(#[from] BadInput),
    /// A member of another cluster answers at an address of the new one.
    #[error(transparent)]
    AddressInUse(ExistingMember),
    #[error(transparent)]
    Home(#[from] ClusterHomeError),
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An error whose own text does not say what was tried.
    #[error("{what}")]
    Failed { what: String, source: Box<dyn Error + Send + Sync> },
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}
