//! Why a cluster cannot be reached, or does not do what a command asks for.

use std::error::Error;

use crate::hosts::HostError;
use crate::local::home::ClusterHomeError;
use crate::local::{BadInput, LocalError, RunError};
use crate::operator::cluster_client::ClusterClientError;

pub(crate) type Result<T, E = AccessError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    /// Trying again with the same input is of no use. Nothing was changed.
    #[error(transparent)]
    BadInput(#[from] BadInput),
    /// The cluster's platform cannot do this. Nothing was changed.
    #[error("{why}; {way}")]
    Unsupported {
        why: &'static str,
        /// The way that works on that platform.
        way: &'static str,
    },
    /// The cluster or its reconciler has failed, as the text says.
    #[error("{0}")]
    Failed(String),
    /// An error whose own text does not say what was tried.
    #[error("{what}")]
    Caused { what: String, source: Box<dyn Error + Send + Sync> },
    /// A check of `quorate up` has failed, or the home is locked. Some of these have exit codes of their own.
    #[error(transparent)]
    Run(Box<RunError>),
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}

impl AccessError {
    pub(super) fn refused(why: impl Into<String>) -> AccessError {
        BadInput(why.into()).into()
    }

    /// For `map_err`: the error that has the given one as the cause of `what`.
    pub(super) fn causing<E: Error + Send + Sync + 'static>(
        what: impl Into<String>,
    ) -> impl FnOnce(E) -> AccessError {
        |source| AccessError::Caused { what: what.into(), source: Box::new(source) }
    }

    /// Whether the user has to change the command before it can succeed.
    pub(crate) fn is_bad_input(&self) -> bool {
        matches!(self, AccessError::BadInput(_) | AccessError::Unsupported { .. })
    }
}

impl From<RunError> for AccessError {
    fn from(error: RunError) -> AccessError {
        match error {
            RunError::BadInput(it) => it.into(),
            other => AccessError::Run(Box::new(other)),
        }
    }
}

/// These errors say themselves what was tried.
macro_rules! pass_on {
    ($($error:ty),*) => {$(
        impl From<$error> for AccessError {
            fn from(error: $error) -> AccessError {
                AccessError::Other(Box::new(error))
            }
        }
    )*};
}

pass_on!(
    ClusterClientError,
    ClusterHomeError,
    HostError,
    LocalError,
    quorate_backup::BackupError,
    quorate_cluster::spec::SpecError,
    quorate_io::tls::managed::CertificateError,
    quorate_node::home::HomeError,
    std::io::Error
);
