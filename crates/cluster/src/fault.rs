//! A cause and its fix, kept apart so that nobody has to split a sentence.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What is wrong with a part of a cluster, and what to do.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct Fault {
    /// What was observed.
    pub cause: String,
    /// What to do, in words that are true on every platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
    /// The kind of command that belongs to the fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub fixed_by: Option<FixedBy>,
}

/// The kind of command that belongs to a fix. The report words it for the platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FixedBy {
    /// A change of the spec.
    EditingSpec,
    /// A look at the log of the backup job.
    ReadingBackupLog,
    /// A promotion without the source.
    ForcingPromotion,
    /// Taking a hand-over back.
    UndoingHandOver,
    /// A later release has written another word.
    #[serde(other)]
    Unknown,
}

impl Fault {
    /// A cause and its fix.
    pub fn new(cause: impl Into<String>, fix: impl Into<String>) -> Fault {
        Fault { cause: cause.into(), fix: Some(fix.into()), fixed_by: None }
    }

    /// A cause whose fix is not known, such as the answer of a server.
    pub fn without_fix(cause: impl Into<String>) -> Fault {
        Fault { cause: cause.into(), fix: None, fixed_by: None }
    }

    /// The fault behind the sentence `problem` of a status. A status that was stored before 0.3 has only that.
    pub(crate) fn behind(problem: Option<&String>, typed: Option<&Fault>) -> Option<Fault> {
        problem.map(|it| typed.cloned().unwrap_or_else(|| Fault::without_fix(it)))
    }

    /// The same fault with a command.
    #[must_use]
    pub fn fixed_by(self, command: FixedBy) -> Fault {
        Fault { fixed_by: Some(command), ..self }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.fix.iter().try_for_each(|fix| write!(f, "; {fix}"))
    }
}
