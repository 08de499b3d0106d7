//! Reads YAML that people write. Size and nesting are limited, merge keys (`<<: *one`) are
//! resolved, and error messages name the wrong character or line.
//!
//! `serde_yaml` makes the values. On its own, it would take a minute for deeply nested brackets,
//! fill the memory with aliases of aliases, and report a full-width colon some lines later, as
//! another mistake. So `granit-parser` reads the text first, and also finds the positions of fields.

mod anchors;
mod events;
mod explain;
mod limits;
mod look_alikes;
mod outline;
mod path;
mod print;
mod value;

use std::cell::Cell;

use granit_parser::{ErrorKind, ScanError};
use serde::de::DeserializeSeed;
use serde_path_to_error::Track;
use serde_yaml::Value;

pub use self::events::MAX_NESTING;
use self::explain::{Failure, explain_scan_error};
pub use self::look_alikes::look_alike_error;
pub(crate) use self::outline::Outline;
pub use self::outline::{line_of, line_of_document, offset_of, plain_scalar};
pub use self::path::{PathPart, convert_path, format_path, parse_path};
pub use self::print::to_yaml_text;
use self::value::ValueBuilder;
use crate::text::{MAX_FILE_BYTES, TextPosition};

/// How much `serde_yaml` reads behind an error, to explain it. Nothing has checked that part.
const MAX_UNCHECKED_BYTES: usize = 2048;

/// Why a text was not accepted as YAML, and where the error is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}; {fix}")]
pub struct YamlError {
    /// The position of the error, if it is known.
    pub at: Option<TextPosition>,
    /// The path to the wrong field; empty if it is not known.
    pub path: Vec<PathPart>,
    /// What is wrong with the text.
    pub what: String,
    /// What to do about the error.
    pub fix: String,
}

impl YamlError {
    /// An error that is about no particular field.
    fn new(at: Option<TextPosition>, what: impl Into<String>, fix: impl Into<String>) -> YamlError {
        YamlError { at, path: Vec::new(), what: what.into(), fix: fix.into() }
    }
}

/// The documents of a file, each with its number, counted from 0. Empty documents are left out.
///
/// Merge keys (`<<: *one`) are resolved. The text may have at most [`MAX_FILE_BYTES`], also after
/// every alias (`*one`) is replaced by what it stands for.
///
/// # Errors
///
/// The text is not YAML, a mapping has the same key twice, an alias would get the value of another
/// anchor, or a limit is exceeded.
pub fn parse_documents(text: &str) -> Result<Vec<(usize, Value)>, YamlError> {
    limits::check_limits(text)?;

    // `serde_yaml` accepts a little more than YAML allows, such as a comment directly after a quote. Such a
    // text is refused all the same, because the limits and the positions would end at that place.
    if let Some(error) = events::events(text).find_map(Result::err) {
        return Err(explain_invalid_text(text, &error));
    }

    let documents = build_documents(text, None).map_err(|failure| failure.explain())?;
    anchors::check_anchors(text)?;
    Ok(documents)
}

/// Prefers the syntax error of `serde_yaml`, from whose position the usual slips can be told.
fn explain_invalid_text(text: &str, error: &ScanError) -> YamlError {
    if *error.kind() == ErrorKind::RecursionLimitExceeded {
        return explain_scan_error(text, error);
    }

    let end = text.floor_char_boundary(events::offset(error.marker()) + MAX_UNCHECKED_BYTES);
    match build_documents(&text[..end], Some(error)) {
        Err(failure) if failure.is_syntax_error_of(text) => failure.explain(),
        _ => explain_scan_error(text, error),
    }
}

fn build_documents<'a>(
    text: &'a str,
    scan_error: Option<&'a ScanError>,
) -> Result<Vec<(usize, Value)>, Failure<'a>> {
    let bytes_left = Cell::new(MAX_FILE_BYTES);
    let refusal = Cell::new(None);
    let builder = ValueBuilder { bytes_left: &bytes_left, refusal: &refusal };

    let mut documents = Vec::new();
    for (number, document) in serde_yaml::Deserializer::from_str(text).enumerate() {
        let mut track = Track::new();
        match builder.deserialize(serde_path_to_error::Deserializer::new(document, &mut track)) {
            Ok(Value::Null) => {}
            Ok(value) => documents.push((number, value)),
            Err(error) => {
                let path = convert_path(&track.path());
                return Err(Failure { text, path, error, refusal: refusal.take(), scan_error });
            }
        }
    }

    Ok(documents)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_document(text: &str) -> Value {
        let mut all = parse_documents(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(all.len(), 1, "{text}");
        all.remove(0).1
    }

    fn error_text(text: &str) -> String {
        let error = parse_documents(text).expect_err("a refusal");
        let at = error.at.map_or_else(String::new, |at| format!("{}:{}: ", at.line, at.column));
        format!("{at}{error}")
    }

    #[test]
    fn merged_fields_are_added_where_a_mapping_does_not_have_them() {
        let text = "a: &a {x: 1, y: 1}\nb: &b {<<: *a, y: 2}\nc: {z: 3, <<: [*b, {x: 9, w: 4}]}\n";
        assert_eq!(only_document(text)["c"], only_document("{z: 3, x: 1, y: 2, w: 4}"));
        assert!(
            error_text("a: {<<: 5}").starts_with("1:4: << takes the fields of another mapping")
        );
    }

    #[test]
    fn a_text_that_would_take_too_much_time_or_memory_is_refused_at_once() {
        let nested = |open: &str, close: &str| format!("{}{}", open.repeat(100_000), close);
        for text in [nested("[", ""), nested("{a: ", ""), nested("- ", "a"), nested("[", "]")] {
            assert!(error_text(&text).contains("more than 100 deep"), "{}", error_text(&text));
        }
        // Lists of nine aliases, nested eleven levels deep, and a long text that is repeated often.
        let nine_aliases = |at: i32| vec![format!("*a{}", at - 1); 9].join(", ");
        let levels = (1..12).map(|at| format!("a{at}: &a{at} [{}]", nine_aliases(at)));
        let levels = ["a0: &a0 lol".to_owned()].into_iter().chain(levels).collect::<Vec<_>>();
        let nested_aliases = levels.join("\n");
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a, ".repeat(100_000));
        let long_number = long.replace('x', "1").replace("&a ", "&a 1.");
        let long_tag = long.replace("&a ", "&a !").replace("\nb:", " x\nb:");
        for text in [nested_aliases, long, long_number, long_tag] {
            assert!(
                error_text(&text).contains("with its aliases written out"),
                "{}",
                error_text(&text)
            );
        }
        assert!(error_text("a: &x [*x]").contains("100 deep"));
        assert!(error_text(&" ".repeat(MAX_FILE_BYTES + 1)).starts_with("the text is larger"));
        let tags = format!("# a\r{}---\na: b\n", "%TAG !a! b\r".repeat(200));
        assert!(error_text(&tags).starts_with("2:1: %TAG lines are not read"));
        let large = "- {name: etcd1, address: 10.0.0.1}\n".repeat(40_000);
        assert_eq!(only_document(&large).as_sequence().map(Vec::len), Some(40_000));
    }

    #[test]
    fn an_error_names_the_wrong_character_and_not_the_later_line_where_parsing_fails() {
        for (text, wanted) in [
            ("```yaml\na: b\n```\n", "1:1: ``` is Markdown"),
            ("a: b\nc: {d: ::1}\n", "2:8: in brackets the value ::1 needs quotes"),
            ("a:\n\tb: c\n  d: e\n", "2:1: a tab stands in the indentation"),
            (
                "a:\n  b：c\n  d: e\n",
                "2:4: the full-width ： (U+FF1A) stands in column 4; write : ",
            ),
            ("a:\n\u{a0}\u{a0}b: 1\n  c: 2\n", "2:1: a no-break space (U+00A0)"),
        ] {
            assert!(error_text(text).starts_with(wanted), "{}", error_text(text));
        }
    }

    #[test]
    fn a_value_that_begins_with_a_star_is_refused_with_its_line_and_the_advice_to_quote_it() {
        for (text, position) in [
            ("a: b\nhost: *.example.org\nc: d", "2:7"),
            ("hosts:\n- a.example.org\n- *.example.org\n", "3:3"),
            ("url:\n  http://a\nhosts: [a, *.example.org]", "3:12"),
            ("name: a\ncors: *\n", "2:7"),
            ("a: &one 1\nb: *secret", "2:4"),
        ] {
            let error = error_text(text);
            assert!(error.starts_with(&format!("{position}: YAML takes a value")), "{error}");
            assert!(error.contains("in quotes") && !error.contains("secret"), "{error}");
        }
        assert_eq!(only_document("a: '*.example.org'\nb: x*")["a"], "*.example.org");
    }

    #[test]
    fn a_repeated_key_is_named_where_it_stands_the_second_time() {
        assert!(error_text("a:\n  b: 1\n  c: 2\n  b: 3").starts_with("4:3: the key stands twice"));
        assert!(error_text("!tag\na: 1\na: 2\nb: [c]").contains("the key stands twice"));
    }

    #[test]
    fn only_real_brackets_count_as_nesting() {
        let many = "[".repeat(2 * MAX_NESTING);
        for text in [
            format!("a: '{many}'\nb: \"{many}\""),
            format!("a: |\n  {many}\n\n  {many}\nb: x{many}"),
            format!("# {many}\na: b # {many}"),
            "- [b, {c: [d]}]\n".repeat(2 * MAX_NESTING),
            format!("{}{}", "[".repeat(MAX_NESTING), "]".repeat(MAX_NESTING)),
        ] {
            assert!(parse_documents(&text).is_ok(), "{text}");
        }
        assert!(error_text(&format!("a: b\nc: {many}")).starts_with("2:104: lists and mappings"));
    }

    #[test]
    fn what_only_serde_yaml_accepts_is_refused_at_its_line_whatever_follows() {
        let deep = format!("c: {}", "[".repeat(100_000));
        for rest in ["c: [d]", "c: 1\nc: 2", "c: [&x 1, &x 2, *x, &y 3]", &deep] {
            let error = error_text(&format!("a: \"b\"#comment\n{rest}"));
            assert!(error.starts_with("1:7: this is not YAML: comment"), "{error}");
        }
        assert!(error_text("a: b\nc: [\n\td]").starts_with("3:"));
        assert_eq!(only_document("a: \"b\" # R&D, Q&A, ops & dev\nc: [\n  d]")["c"][0], "d");
    }

    #[test]
    fn an_invisible_character_is_named_with_its_line() {
        for character in ['\u{1b}', '\u{85}', '\u{2028}', '\u{2029}'] {
            let error = error_text(&format!("a: 1\nb: 2 # c{character}d: 3"));
            assert!(error.starts_with("2:9: an invisible character (U+"), "{error}");
        }
        let error = error_text("# header\n\u{feff}a: 1\nb: 2\n");
        assert!(error.starts_with("2:1: an invisible character (U+FEFF)"), "{error}");
    }
}
