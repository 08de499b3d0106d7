//! Damage in a write-ahead log of either engine.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Where in a log a record is missing or cannot be read, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDefect {
    /// The segment's file.
    pub file: PathBuf,
    /// The byte of the file at which the unreadable record begins.
    pub offset: u64,
    /// The reason, as text for a person.
    pub what: String,
}

impl std::fmt::Display for LogDefect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at byte {}: {}", self.file.display(), self.offset, self.what)
    }
}
