//! The error of a refused spec, which is printed as one line.

use std::fmt::{self, Write as _};

use super::read::find_cluster;
use crate::yaml::{line_of, parse_path};
use crate::{Fault, FixedBy};

/// Why a spec was refused. `Display` gives one line with the file, the line, the field, what is
/// wrong and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{}; {}", Location(self), OneLine(what), OneLine(fix))]
pub struct SpecError {
    /// The name of the file, as it was given to [`super::parse_cluster_file`]; empty if the spec is
    /// not from a file.
    pub file: String,
    /// The number of the line, from 1, if it is known.
    pub line: Option<usize>,
    /// The path to the field, such as `spec.nodes[0].address`; empty if the error is about the
    /// whole file.
    pub path: String,
    /// What is wrong with the field or the file.
    pub what: String,
    /// What to write instead.
    pub fix: String,
}

impl SpecError {
    /// The same error with the name of the file and, if `text` has the field, with its line.
    #[must_use]
    pub fn in_file(mut self, file: &str, text: &str) -> SpecError {
        file.clone_into(&mut self.file);
        if self.line.is_none() && !self.path.is_empty() {
            let path = parse_path(&self.path);
            let path = find_cluster(text).map_or(path.clone(), |source| source.full_path(&path));
            self.line = line_of(text, &path);
        }
        self
    }

    /// An error about the field at `path`. [`Self::in_file`] adds the file and the line.
    pub fn at(
        path: impl Into<String>,
        what: impl Into<String>,
        fix: impl Into<String>,
    ) -> SpecError {
        let (path, what, fix) = (path.into(), what.into(), fix.into());
        SpecError { file: String::new(), line: None, path, what, fix }
    }
}

impl From<&SpecError> for Fault {
    fn from(error: &SpecError) -> Fault {
        let cause = format!("{}{}", Location(error), OneLine(&error.what));
        Fault::new(cause, OneLine(&error.fix).to_string()).fixed_by(FixedBy::EditingSpec)
    }
}

/// Whether somebody may write a password or a key into this field by mistake. An error does not
/// repeat such a value, because logs, the status and the live page have more readers than the spec.
pub(super) fn may_hold_secret(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    ["auth", "password", "credentials", "encryption", "identity"].iter().any(|it| path.contains(it))
}

/// How an error refers to the value of a field.
pub(super) fn quote_value(path: &str, value: &str) -> String {
    if may_hold_secret(path) { "this value".to_owned() } else { format!("{value:?}") }
}

/// The beginning of the message: file, line and field, as far as they are known.
struct Location<'a>(&'a SpecError);

impl fmt::Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SpecError { file, line, path, .. } = self.0;
        f.write_str(file)?;
        if let Some(line) = line {
            write!(f, ":{line}")?;
        }
        if !file.is_empty() || line.is_some() {
            f.write_str(": ")?;
        }
        if path.is_empty() { Ok(()) } else { write!(f, "{}: ", OneLine(path)) }
    }
}

/// Prints a text on one line. Keys and values from the file may have line breaks and other control
/// characters, which are escaped here.
struct OneLine<'a>(&'a str);

impl fmt::Display for OneLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.chars() {
            if c.is_control() { write!(f, "{}", c.escape_debug())? } else { f.write_char(c)? }
        }
        Ok(())
    }
}
