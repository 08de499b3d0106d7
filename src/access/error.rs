//! Why a cluster cannot be reached, or does not do what a command asks for.

use std::error::Error;

use quorate_agent::{BadInput, RunError};

use super::Cluster;
use crate::machine::nodes::LocalError;

pub(crate) type Result<T, E = AccessError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    /// Trying again with the same input is of no use. Nothing was changed.
    #[error(transparent)]
    BadInput(#[from] BadInput),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// A check of `quorate up` has failed, or the home is locked. Some of these have exit codes of their own.
    #[error(transparent)]
    Run(Box<RunError>),
    /// An error whose own text does not say what was tried.
    #[error("{0}")]
    Caused(String, #[source] Box<dyn Error + Send + Sync>),
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}

/// For `map_err`: the error that has the given one as the cause of `what`.
pub(super) fn causing<E: Error + Send + Sync + 'static>(
    what: impl Into<String>,
) -> impl FnOnce(E) -> AccessError {
    |source| AccessError::Caused(what.into(), Box::new(source))
}

impl From<RunError> for AccessError {
    fn from(error: RunError) -> AccessError {
        AccessError::Run(Box::new(error))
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
    LocalError,
    crate::machine::hosts::HostError,
    quorate_agent::home::ClusterHomeError,
    quorate_operator::cluster_client::ClusterClientError,
    quorate_backup::BackupError,
    quorate_cluster::spec::SpecError,
    quorate_io::tls::managed::CertificateError,
    quorate_home::HomeError,
    std::io::Error
);

/// The cluster's platform cannot do what a command asks for. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{why}; {way}")]
pub(crate) struct Unsupported {
    pub(super) why: &'static str,
    /// The way that works on that platform.
    pub(super) way: &'static str,
}

impl Cluster {
    /// The error of all that needs a reconciler, for members that somebody else runs or that are named by
    /// their endpoints.
    pub(super) fn unmanaged(&self) -> AccessError {
        AccessError::from(match self {
            Cluster::External(_) => Unsupported {
                why: "somebody else runs these members, and the agents never change them",
                way: "run `quorate status` for the commands that repair them, or edit the file of each agent",
            },
            _ => Unsupported {
                why: "endpoints lead only to the members, and not to what manages them",
                way: "name the cluster with --home, or use `kubectl quorate`",
            },
        })
    }
}

/// Returns a [`BadInput`](super::BadInput) whose text is written as for `format!`.
macro_rules! refuse {
    ($($text:tt)*) => { return Err($crate::access::BadInput(format!($($text)*)).into()) };
}
pub(crate) use refuse;

/// Returns an error, or one whose text is written as for `format!`.
macro_rules! bail {
    ($text:literal $($rest:tt)*) => {
        return Err($crate::access::AccessError::Other(format!($text $($rest)*).into()))
    };
    ($error:expr) => { return Err($error.into()) };
}
pub(super) use bail;
