//! The error with which a node ends before its engine runs.

use quorate_cluster::{ExitKind, with_causes};
use quorate_home::HomeError;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct StartRefusal {
    /// The reason, in a form that programs can evaluate.
    pub kind: ExitKind,
    /// A text for people, with what was found and what to do.
    pub detail: String,
}

pub(crate) fn refusal(kind: ExitKind, detail: impl Into<String>) -> StartRefusal {
    StartRefusal { kind, detail: detail.into() }
}

impl From<HomeError> for StartRefusal {
    fn from(error: HomeError) -> Self {
        let kind = match &error {
            full if full.is_disk_full() => ExitKind::DiskFull,
            HomeError::OtherMember { .. } => ExitKind::StaleData,
            _ => ExitKind::Unknown,
        };

        let fix = if error.is_forbidden() {
            let user_id = rustix::process::geteuid().as_raw();
            format!("; the user that runs the node has to own it: chown -R {user_id}")
        } else {
            String::new()
        };
        refusal(kind, with_causes(&error) + &fix)
    }
}
