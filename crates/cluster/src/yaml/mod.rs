//! Reads YAML that people write. Size and nesting are limited, merge keys (`<<: *one`) are
//! resolved, and error messages name the wrong character or line.
//!
//! `serde_yaml` does the parsing. On its own, it would take a minute for deeply nested brackets,
//! fill the memory with aliases of aliases, and report a full-width colon some lines later, as
//! another mistake.

mod anchors;
mod indicators;
mod locate;
mod print;

use core::net::Ipv6Addr;
use std::cell::Cell;
use std::fmt;

pub use locate::{
    PathPart, format_path, line_of, line_of_document, offset_of, parse_path, plain_scalar,
};
pub use print::to_yaml_text;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde_path_to_error::{Path, Segment, Track};
use serde_yaml::value::{Tag, TaggedValue};
use serde_yaml::{Mapping, Value};

use super::text::{LookAlike, MAX_FILE_BYTES, TextPosition};

/// How many levels deep lists and mappings may be nested. No Kubernetes object needs more than
/// about 20.
pub const MAX_NESTING: usize = 100;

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
    if text.len() > MAX_FILE_BYTES {
        let what = format!("the text is larger than {} MiB", MAX_FILE_BYTES >> 20);
        let fix = "give the file that was meant".to_owned();
        return Err(YamlError { at: None, path: Vec::new(), what, fix });
    }
    if let Some(offset) = indicators::too_deep_offset(text) {
        return Err(too_deep_error(Some(TextPosition::of(text, offset))));
    }
    // The parser compares each %TAG line with all earlier ones, which would take too long for a
    // text with very many.
    if text.lines().filter(|line| line.starts_with("%TAG")).nth(MAX_NESTING).is_some() {
        let what = format!("there are more than {MAX_NESTING} %TAG lines");
        let fix = "delete them; nothing here has a tag".to_owned();
        return Err(YamlError { at: None, path: Vec::new(), what, fix });
    }
    let (bytes_left, refusal) = (Cell::new(MAX_FILE_BYTES), Cell::new(None));
    let mut documents = Vec::new();
    for (number, document) in serde_yaml::Deserializer::from_str(text).enumerate() {
        let mut track = Track::new();
        let document = serde_path_to_error::Deserializer::new(document, &mut track);
        match (ValueBuilder { bytes_left: &bytes_left, refusal: &refusal }).deserialize(document) {
            Ok(Value::Null) => {}
            Ok(value) => documents.push((number, value)),
            Err(error) => {
                return Err(explain_error(
                    text,
                    &convert_path(&track.path()),
                    &error,
                    refusal.take(),
                ));
            }
        }
    }
    anchors::confused_anchor_error(text).map_or(Ok(documents), Err)
}

/// After the parser has failed at `line`, the error that names the character which most likely
/// caused this: one that looks like a space in the indentation, or like one of YAML's indicators,
/// such as a colon.
fn likely_look_alike_error(text: &str, line: Option<usize>) -> Option<YamlError> {
    // The parser may notice a wrong space, colon, dash or hash only several lines later. A curly
    // quote or a full-width bracket can also be part of a text, so it counts only if the parser
    // fails on the same line or the next one.
    let is_near = |it: &indicators::FoundLookAlike| match it.character.meant {
        None | Some(' ' | ':' | '-' | '#') => line.is_none_or(|line| it.line <= line),
        Some(_) => line.is_none_or(|line| it.line <= line && line <= it.line + 1),
    };
    let found = indicators::look_alikes(text).into_iter().find(is_near)?;
    Some(look_alike_error(text, found.offset, found.character))
}

/// The error that names a character which looks like another one. It is at the byte `offset` of the
/// text.
pub fn look_alike_error(text: &str, offset: usize, found: LookAlike) -> YamlError {
    let at = TextPosition::of(text, offset);
    let what = if found.found == '\t' {
        "a tab stands in the indentation, where only spaces count".to_owned()
    } else {
        format!("{found} stands in column {}", at.column)
    };
    YamlError { at: Some(at), path: Vec::new(), what, fix: found.suggested_fix() }
}

/// Converts the path at which a deserializer has failed.
pub fn convert_path(path: &Path) -> Vec<PathPart> {
    let part = |segment: &Segment| match segment {
        Segment::Seq { index } => Some(PathPart::Index(*index)),
        Segment::Map { key } => Some(PathPart::Key(key.clone())),
        Segment::Enum { .. } | Segment::Unknown => None,
    };
    path.iter().filter_map(part).collect()
}

fn too_deep_error(at: Option<TextPosition>) -> YamlError {
    let what = format!("lists and mappings stand more than {MAX_NESTING} deep in each other here");
    YamlError { at, path: Vec::new(), what, fix: "close the brackets, or nest less".to_owned() }
}

/// Turns an error of the parser or of [`ValueBuilder`] into one that says what to correct. It does
/// not quote a value, because in a text that cannot be parsed any value may be a password.
fn explain_error(
    text: &str,
    path: &[PathPart],
    error: &serde_yaml::Error,
    refusal: Option<Refusal>,
) -> YamlError {
    let at = error.location().map(|it| TextPosition { line: it.line(), column: it.column() });
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    if let Some(Refusal::DuplicateKey(key)) = refusal {
        let mut path = path.to_vec();
        path.push(PathPart::Key(key));
        let second = offset_of(text, &path, 1).map(|offset| TextPosition::of(text, offset));
        let (what, fix) = ("the key stands twice".to_owned(), "keep one of the two".to_owned());
        return YamlError { at: second.or(at), path, what, fix };
    }
    if refusal == Some(Refusal::TooLarge) || message.contains("repetition limit") {
        let what = format!(
            "with its aliases written out, this is larger than {} MiB",
            MAX_FILE_BYTES >> 20
        );
        let fix = "use fewer aliases (*name)".to_owned();
        return YamlError { at, path: path.to_vec(), what, fix };
    }
    if message.contains("recursion limit") {
        return too_deep_error(at);
    }
    if let Some(found) = likely_look_alike_error(text, at.map(|at| at.line)) {
        return found;
    }
    if refusal == Some(Refusal::BadMerge) {
        let what = "<< takes the fields of another mapping, and this is none".to_owned();
        let fix = "write <<: *name, or <<: [*one, *two]".to_owned();
        return YamlError { at, path: path.to_vec(), what, fix };
    }
    let line = at.and_then(|at| text.lines().nth(at.line.saturating_sub(1)));
    if line.is_some_and(|line| line.trim_start().starts_with("```")) {
        let what = "``` is Markdown, which was copied along".to_owned();
        return YamlError { at, path: Vec::new(), what, fix: "delete this line".to_owned() };
    }
    if let Some(word) = line.and_then(address_with_leading_colon) {
        let what =
            format!("in brackets the value {word} needs quotes, since it begins with a colon");
        return YamlError { at, path: Vec::new(), what, fix: format!("write \"{word}\"") };
    }
    if let Some(found) = at.and_then(|at| missing_space_error(text, at.line)) {
        return found;
    }
    // These two messages of the parser would repeat the value.
    if message.contains("invalid value: ") || message.contains("invalid type: ") {
        let what = "this value is too large a number, or does not fit its tag".to_owned();
        return YamlError { at, path: path.to_vec(), what, fix: "put it in quotes".to_owned() };
    }
    let what = format!("this is not YAML: {}", message.replace('\n', " "));
    YamlError { at, path: Vec::new(), what, fix: "correct it here".to_owned() }
}

/// An IPv6 address in the line that begins with a colon, such as `::1`.
fn address_with_leading_colon(line: &str) -> Option<&str> {
    let rest = &line[line.find(" ::")? + 1..];
    rest.split([' ', ',', ']', '}']).next().filter(|it| it.parse::<Ipv6Addr>().is_ok())
}

/// The error for a key without a space after its colon, such as `name:etcd1`, on this line or the
/// one before. To YAML, this is a text without a key, and the parser fails only at the next colon.
fn missing_space_error(text: &str, line: usize) -> Option<YamlError> {
    let lines = text.lines().enumerate().skip(line.saturating_sub(2)).take(2);
    lines.into_iter().find_map(|(number, line)| {
        let (key, value) = line.split_once(':')?;
        let key = key.trim_start().trim_start_matches("- ");
        let is_key = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let is_value = value.starts_with(|c: char| !c.is_whitespace() && c != '/');
        (is_key && is_value).then(|| YamlError {
            at: Some(TextPosition { line: number + 1, column: line.len() - value.len() + 1 }),
            path: Vec::new(),
            what: format!("there is no space after the colon of {key}"),
            fix: "add one".to_owned(),
        })
    })
}

/// Why [`ValueBuilder`] has stopped the parser.
#[derive(PartialEq, Eq)]
enum Refusal {
    DuplicateKey(String),
    TooLarge,
    BadMerge,
}

/// Builds a value, resolves merge keys, and limits the size of the value after every alias is
/// replaced by what it stands for.
#[derive(Clone, Copy)]
struct ValueBuilder<'a> {
    /// How many more bytes all documents of the file together may have.
    bytes_left: &'a Cell<usize>,
    /// The parser's errors hold only a text, so the reason is kept beside them.
    refusal: &'a Cell<Option<Refusal>>,
}

impl ValueBuilder<'_> {
    fn refuse<E: Error>(self, why: Refusal) -> E {
        self.refusal.set(Some(why));
        E::custom("refused")
    }

    fn reserve_bytes<E: Error>(self, bytes: usize) -> Result<(), E> {
        // Every value counts as at least one byte. Otherwise aliases could repeat an empty value
        // without a limit.
        let left = self
            .bytes_left
            .get()
            .checked_sub(bytes.max(1))
            .ok_or_else(|| self.refuse(Refusal::TooLarge))?;
        self.bytes_left.set(left);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.reserve_bytes(value.len()).map(|()| value.into())
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.reserve_bytes(0).map(|()| Value::Null)
    }

    /// The parser calls this for an empty document.
    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        self.reserve_bytes(1)?;
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Value::Sequence(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        self.reserve_bytes(1)?;
        let mut fields = Mapping::new();
        let mut merged = Vec::new();
        while let Some(key) = map.next_key_seed(self)? {
            if fields.contains_key(&key) {
                let key = key.as_str().map_or_else(|| format!("{key:?}"), str::to_owned);
                return Err(self.refuse(Refusal::DuplicateKey(key)));
            }
            let value = map.next_value_seed(self)?;
            match (key.as_str(), value) {
                (Some("<<"), Value::Sequence(values)) => merged.extend(values),
                (Some("<<"), value) => merged.push(value),
                (_, value) => drop(fields.insert(key, value)),
            }
        }
        // A field of the mapping itself takes precedence over a field that is merged into it with
        // `<<`, and an earlier merged mapping over a later one.
        for value in merged {
            let Value::Mapping(more) = value else {
                return Err(self.refuse(Refusal::BadMerge));
            };
            for (key, value) in more {
                fields.entry(key).or_insert(value);
            }
        }
        Ok(Value::Mapping(fields))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Value, A::Error> {
        let (tag, content) = data.variant::<String>()?;
        let value = content.newtype_variant_seed(self)?;
        Ok(Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value })))
    }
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
        for text in [nested_aliases, long] {
            assert!(
                error_text(&text).contains("with its aliases written out"),
                "{}",
                error_text(&text)
            );
        }
        assert!(error_text("a: &x [*x]").contains("100 deep"));
        assert!(error_text(&" ".repeat(MAX_FILE_BYTES + 1)).starts_with("the text is larger"));
        let tags = format!("{}---\na: b\n", "%TAG !a! b\n".repeat(200));
        assert!(error_text(&tags).starts_with("there are more than 100 %TAG lines"));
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
    fn a_field_is_not_looked_for_behind_a_syntax_error() {
        let line = |text| line_of(text, &parse_path("c"));
        for text in ["a: [*b]", "a: {b: *b}", "a: [*b, {c: 1}]", "a: [\n---\nc: 1"] {
            assert_eq!((line(text), line_of_document(text, 1)), (None, None), "{text}");
        }
        assert_eq!(line("c: 1\na: [*b]"), Some(1));
        assert_eq!(line("a: 1\n---\n---\ntext\n---\nc: [*b]"), Some(6));
        assert!(error_text("!tag\na: 1\na: 2\nb: [*c]").contains("the key stands twice"));
    }

    #[test]
    fn a_plain_scalar_is_returned_as_it_was_typed() {
        let text = "a: 1e3 # one\nb: [0x10, 1_000]\nc: '1e3'\nd:\n";
        let typed = |path: &str| plain_scalar(text, &parse_path(path));
        assert_eq!(["a", "b[0]", "b[1]"].map(typed), [Some("1e3"), Some("0x10"), Some("1_000")]);
        assert_eq!(["c", "d", "e"].map(typed), [None; 3]);
    }
}
