//! What a check of a cluster file or of a host has found.

use std::fmt;

/// Receives each finding at once, because a later check may take long or fail.
pub type OnFinding<'a> = &'a mut dyn FnMut(Finding);

/// One line for the user.
#[derive(Debug)]
pub enum Finding {
    /// The node would not start, or data would be at risk. Nothing is installed without `--force`.
    Error(String),
    /// The cluster may work badly, or the cause may be temporary.
    Warning(String),
    /// Nothing is wrong.
    Note(String),
}

impl Finding {
    /// Whether this is a [`Finding::Error`].
    pub fn is_error(&self) -> bool {
        matches!(self, Finding::Error(_))
    }

    /// Turns an error into a warning.
    #[must_use]
    pub fn tolerate(self) -> Finding {
        match self {
            Finding::Error(text) => Finding::Warning(text),
            other => other,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Error(text) => write!(f, "error: {text}"),
            Finding::Warning(text) => write!(f, "warning: {text}"),
            Finding::Note(text) => write!(f, "note: {text}"),
        }
    }
}
