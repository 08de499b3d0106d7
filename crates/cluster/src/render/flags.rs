//! Prints and reads a configuration as command-line flags.

use std::collections::BTreeMap;

use super::{NodeConfig, RenderError};
use crate::{SettingError, is_bool_setting, is_known_setting, shown_value};

impl NodeConfig {
    /// The flags to start an engine with, each as `--name=value`.
    ///
    /// # Errors
    ///
    /// An item of a list has a separator in it, a value has a NUL byte, or a setting is unknown or
    /// has a wrong value.
    pub fn to_flags(&self) -> Result<Vec<String>, RenderError> {
        self.check_representable()?;
        let flags = self.ordered_settings().into_iter();
        Ok(flags.map(|(name, value)| format!("--{name}={value}")).collect())
    }
}

/// Prints the flags for a POSIX shell, one on each line.
///
/// # Errors
///
/// As for [`NodeConfig::to_flags`].
pub fn print_flags(config: &NodeConfig) -> Result<String, RenderError> {
    let words: Vec<_> = config.to_flags()?.iter().map(|flag| quote_for_shell(flag)).collect();
    Ok(words.join(" \\\n") + "\n")
}

fn quote_for_shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_./:,=@%+-".contains(c);
    if word.chars().all(plain) {
        return word.to_owned();
    }
    let (flag, value) = word.split_once('=').unwrap_or((word, ""));
    format!("{flag}='{}'", value.replace('\'', r"'\''"))
}

/// Reads flags as etcd does: `--name value` or `--name=value`, with one or two dashes. A boolean
/// flag may have no value. If a flag is given twice, the last one counts.
///
/// # Errors
///
/// An argument is not a flag, a flag has no value, or a setting is unknown or has a wrong value.
pub fn parse_flags<S: AsRef<str>>(
    args: impl IntoIterator<Item = S>,
) -> Result<NodeConfig, RenderError> {
    NodeConfig::from_settings(flag_settings(args)?)
}

/// Reads flags as [`parse_flags`] does, but returns the values as they were given, without checking
/// them.
///
/// # Errors
///
/// As for [`parse_flags`], except that wrong values are accepted.
pub fn flag_settings<S: AsRef<str>>(
    args: impl IntoIterator<Item = S>,
) -> Result<BTreeMap<String, String>, RenderError> {
    let mut settings = BTreeMap::new();
    let mut args = args.into_iter();
    let mut previous = String::new();
    while let Some(arg) = args.next() {
        let arg = arg.as_ref();
        let flag = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'));
        let flag = flag.filter(|flag| !flag.is_empty() && !flag.starts_with(['-', '=']));
        // Such an argument is often the rest of a value that has a space and no quotes.
        let flag =
            flag.ok_or_else(|| RenderError::NotAFlag(shown_value(&previous, arg).to_owned()))?;
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        if !is_known_setting(name) {
            return Err(SettingError::unknown(name).into());
        }
        let value = match value {
            Some(value) => value,
            None if is_bool_setting(name) => "true".to_owned(),
            None => {
                let next = args.next().map(|next| next.as_ref().to_owned());
                next.ok_or_else(|| RenderError::MissingValue(name.to_owned()))?
            }
        };
        name.clone_into(&mut previous);
        // In etcd, a repeated flag replaces the earlier one, except for this one, which adds to it.
        let value = match settings.get(name) {
            Some(earlier) if name == "feature-gates" => format!("{earlier},{value}"),
            _ => value,
        };
        settings.insert(name.to_owned(), value);
    }
    Ok(settings)
}

/// Reads flags that are written for a POSIX shell, such as those of [`print_flags`]. Shell
/// variables and patterns are not expanded.
///
/// # Errors
///
/// As for [`parse_flags`], or a quotation mark is not closed.
pub fn parse_flags_text(text: &str) -> Result<NodeConfig, RenderError> {
    parse_flags(split_shell_words(text)?)
}

/// Splits a command line into words as a POSIX shell does.
fn split_shell_words(text: &str) -> Result<Vec<String>, RenderError> {
    let line_before = |rest: &str| text[..text.len() - rest.len()].matches('\n').count() + 1;
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let start = line_before(rest.as_str());
        let unclosed = || RenderError::Syntax {
            line: start,
            what: "a quote or backslash that nothing closes".to_owned(),
        };
        match c {
            c if c.is_ascii_whitespace() => words.extend(word.take()),
            '\'' => {
                let word = word.get_or_insert_default();
                loop {
                    match rest.next().ok_or_else(unclosed)? {
                        '\'' => break,
                        c => word.push(c),
                    }
                }
            }
            '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match rest.next().ok_or_else(unclosed)? {
                        '"' => break,
                        '\\' => match rest.next().ok_or_else(unclosed)? {
                            c @ ('"' | '\\' | '$' | '`') => word.push(c),
                            '\n' => {}
                            c => word.extend(['\\', c]),
                        },
                        c => word.push(c),
                    }
                }
            }
            '\\' => match rest.next().ok_or_else(unclosed)? {
                '\n' => {}
                c => word.get_or_insert_default().push(c),
            },
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Ok(words)
}
