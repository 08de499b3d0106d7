//! Turns the errors of the two parsers into ones that say what to correct. None quotes a value,
//! because in a text that cannot be parsed any value may be a password.

use core::net::Ipv6Addr;

use granit_parser::{ErrorKind, ScanError};

use super::events::{MAX_NESTING, offset};
use super::limits::too_large_error;
use super::look_alikes::find_likely_cause;
use super::value::Refusal;
use super::{PathPart, YamlError, offset_of};
use crate::text::TextPosition;

/// All that is known of why `serde_yaml` has made no value of a text.
pub(super) struct Failure<'a> {
    pub(super) text: &'a str,
    /// The field that was being read.
    pub(super) path: Vec<PathPart>,
    pub(super) error: serde_yaml::Error,
    /// Set if the text is YAML, and we have stopped the parser.
    pub(super) refusal: Option<Refusal>,
    /// What `granit-parser` has found in the same text.
    pub(super) scan_error: Option<&'a ScanError>,
}

impl Failure<'_> {
    /// Whether the parser itself has failed, and not only because it was given just the beginning of
    /// the `whole` text.
    pub(super) fn is_syntax_error_of(&self, whole: &str) -> bool {
        let is_before_end = self.error.location().is_some_and(|at| at.index() < self.text.len());
        let is_nested_too_deep = self.error.to_string().contains("recursion limit");
        let is_in_whole = is_before_end || self.text.len() == whole.len();
        self.refusal.is_none() && !is_nested_too_deep && is_in_whole
    }

    /// The most specific error that fits.
    pub(super) fn explain(&self) -> YamlError {
        let message = self.error.to_string();
        let message = message.split(" at line ").next().unwrap_or_default();

        if let Some(Refusal::DuplicateKey(key)) = &self.refusal {
            return self.duplicate_key_error(key);
        }
        if self.refusal == Some(Refusal::TooLarge) || message.contains("repetition limit") {
            return YamlError { path: self.path.clone(), ..too_large_error(self.position()) };
        }
        if message.contains("recursion limit") {
            return too_deep_error(self.position());
        }

        let failed_at = self.error.location().map_or(self.text.len(), |at| at.index());
        if let Some(error) = find_likely_cause(self.text, failed_at).or_else(|| self.alias_error())
        {
            return error;
        }
        if self.refusal == Some(Refusal::BadMerge) {
            let what = "<< takes the fields of another mapping, and this is none";
            return self.field_error(what, "write <<: *name, or <<: [*one, *two]");
        }
        if let Some(error) = self.position().and_then(|at| typing_error(self.text, at)) {
            return error;
        }

        // These two messages of the parser would repeat the value.
        if message.contains("invalid value: ") || message.contains("invalid type: ") {
            let what = "this value is too large a number, or does not fit its tag";
            return self.field_error(what, "put it in quotes");
        }
        syntax_error(self.position(), message)
    }

    fn position(&self) -> Option<TextPosition> {
        self.error.location().map(|at| TextPosition { line: at.line(), column: at.column() })
    }

    fn field_error(&self, what: impl Into<String>, fix: &str) -> YamlError {
        YamlError { path: self.path.clone(), ..YamlError::new(self.position(), what, fix) }
    }

    fn duplicate_key_error(&self, key: &str) -> YamlError {
        let mut error = self.field_error("the key stands twice", "keep one of the two");
        error.path.push(PathPart::Key(key.to_owned()));

        if let Some(second) = offset_of(self.text, &error.path, 1) {
            error.at = Some(TextPosition::of(self.text, second));
        }
        error
    }

    /// The error for an unknown alias, if both parsers have failed on its line.
    fn alias_error(&self) -> Option<YamlError> {
        let error = unknown_alias_error(self.text, self.scan_error?)?;
        (error.at?.line == self.position()?.line).then_some(error)
    }
}

/// The error for a text that is refused on the word of `granit-parser` alone.
pub(super) fn explain_scan_error(text: &str, error: &ScanError) -> YamlError {
    let failed_at = offset(error.marker());
    let at = Some(TextPosition::of(text, failed_at));
    if *error.kind() == ErrorKind::RecursionLimitExceeded {
        return too_deep_error(at);
    }

    let cause = find_likely_cause(text, failed_at).or_else(|| unknown_alias_error(text, error));
    cause.unwrap_or_else(|| syntax_error(at, &error.info()))
}

/// The error for a value such as `*.example.org` or `*`.
fn unknown_alias_error(text: &str, error: &ScanError) -> Option<YamlError> {
    let start = offset(error.marker());
    let is_about_name =
        matches!(error.kind(), ErrorKind::UnknownAnchor | ErrorKind::MissingAnchorOrAliasName);
    if !is_about_name || !text.get(start..)?.starts_with('*') {
        return None;
    }

    Some(YamlError::new(
        Some(TextPosition::of(text, start)),
        "YAML takes a value that begins with * for an alias, and no anchor before it has that name",
        "put the value in quotes, as in \"*.example.org\", or correct the name",
    ))
}

fn too_deep_error(at: Option<TextPosition>) -> YamlError {
    let what = format!("lists and mappings stand more than {MAX_NESTING} deep in each other here");
    YamlError::new(at, what, "close the brackets, or nest less")
}

fn syntax_error(at: Option<TextPosition>, message: &str) -> YamlError {
    let what = format!("this is not YAML: {}", message.replace('\n', " "));
    YamlError::new(at, what, "correct it here")
}

/// The error for a common slip at the position where the parser has failed.
fn typing_error(text: &str, at: TextPosition) -> Option<YamlError> {
    let line = text.lines().nth(at.line.saturating_sub(1)).unwrap_or_default();
    if line.trim_start().starts_with("```") {
        let what = "``` is Markdown, which was copied along";
        return Some(YamlError::new(Some(at), what, "delete this line"));
    }
    if let Some(word) = address_with_leading_colon(line) {
        let what =
            format!("in brackets the value {word} needs quotes, since it begins with a colon");
        return Some(YamlError::new(Some(at), what, format!("write \"{word}\"")));
    }
    missing_space_error(text, at.line)
}

/// An IPv6 address in the line that begins with a colon, such as `::1`.
fn address_with_leading_colon(line: &str) -> Option<&str> {
    let rest = &line[line.find(" ::")? + 1..];
    rest.split([' ', ',', ']', '}']).next().filter(|word| word.parse::<Ipv6Addr>().is_ok())
}

/// The error for a key without a space after its colon, such as `name:etcd1`, on this line or the
/// one before. To YAML, this is a text without a key, and the parser fails only at the next colon.
fn missing_space_error(text: &str, failed_line: usize) -> Option<YamlError> {
    for (index, line) in text.lines().enumerate().skip(failed_line.saturating_sub(2)).take(2) {
        let Some((key, value)) = line.split_once(':') else { continue };
        let key = key.trim_start().trim_start_matches("- ");

        let is_key = !key.is_empty()
            && key.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
        let is_value = value.starts_with(|first: char| !first.is_whitespace() && first != '/');
        if is_key && is_value {
            let at = TextPosition { line: index + 1, column: line.len() - value.len() + 1 };
            let what = format!("there is no space after the colon of {key}");
            return Some(YamlError::new(Some(at), what, "add one"));
        }
    }
    None
}
