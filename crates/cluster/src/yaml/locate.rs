//! Finds the position of a field in a YAML text, and its value exactly as it was typed.
//!
//! The YAML parser reports positions only in its errors. So the deserializers here read up to the
//! wanted field and then fail on purpose, and set a flag that tells this from any other error.

use std::cell::Cell;
use std::fmt::{self, Write as _};

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::text::TextPosition;

/// One step on the path to a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathPart {
    /// A key of a mapping.
    Key(String),
    /// An index in a list, from 0.
    Index(usize),
}

/// Writes a path in the form `spec.nodes[0].address`.
pub fn format_path(path: &[PathPart]) -> String {
    let mut text = String::new();
    for part in path {
        match part {
            PathPart::Key(key) if text.is_empty() => text.push_str(key),
            PathPart::Key(key) => text.extend([".", key]),
            // Writing to a String cannot fail.
            PathPart::Index(index) => write!(text, "[{index}]").unwrap_or_default(),
        }
    }
    text
}

/// Reads a path that [`format_path`] wrote.
pub fn parse_path(text: &str) -> Vec<PathPart> {
    let mut parts = Vec::new();
    for piece in text.split(['.', '[']).filter(|piece| !piece.is_empty()) {
        let index = piece.strip_suffix(']').and_then(|index| index.parse().ok());
        parts.push(index.map_or_else(|| PathPart::Key(piece.to_owned()), PathPart::Index));
    }
    parts
}

/// The line of the field at `path`. If the field is missing, the line of the innermost mapping or
/// list on the path that is in the text.
pub fn line_of(text: &str, path: &[PathPart]) -> Option<usize> {
    let offset = (1..=path.len()).rev().find_map(|depth| offset_of(text, &path[..depth], 0))?;
    Some(TextPosition::of(text, offset).line)
}

/// The offset, in bytes, of the key of the field at `path`, or of the item if `path` leads to one
/// in a list. If the same mapping has the key more than once, the first `skip` of them are ignored.
pub fn offset_of(text: &str, path: &[PathPart], skip: usize) -> Option<usize> {
    find_offset(text, path, skip, false)
}

/// The value at `path` exactly as it was typed, for example `1e3`, which the parser turns into the
/// number 1000. `None` for a mapping, a list and a text in quotes.
pub fn plain_scalar<'a>(text: &'a str, path: &[PathPart]) -> Option<&'a str> {
    let rest = &text[find_offset(text, path, 0, true)?..];
    let rest = rest.lines().next().unwrap_or_default();
    if rest.starts_with(['"', '\'', '&', '*', '!', '|', '>']) {
        return None;
    }
    let ends =
        |(at, c): (usize, char)| matches!(c, ',' | ']' | '}') || rest[at..].starts_with(" #");
    let end = rest.char_indices().find(|it| ends(*it)).map_or(rest.len(), |(at, _)| at);
    Some(rest[..end].trim_end()).filter(|word| !word.is_empty())
}

/// The offset, in bytes, at which a [`PathSeeker`] stops in the text.
fn find_offset(text: &str, path: &[PathPart], skip: usize, to_value: bool) -> Option<usize> {
    let stop = Stop(&Cell::new(false));
    let seeker = PathSeeker { path, skip, to_value, stop };
    documents(text).find_map(|document| stop.offset(&seeker.deserialize(document).err()?))
}

/// The documents of the text. One with a syntax error is included, because a field may stand before
/// the error, and it is the last.
///
/// After a syntax error, the parser would return new documents for ever. After an unknown alias, it
/// would return the rest of the same document as the next one, and panic at a closing bracket.
fn documents(text: &str) -> impl Iterator<Item = serde_yaml::Deserializer<'_>> {
    // Reading a document uses it up, so a second parser follows, one document behind.
    let previous_is_whole = serde_yaml::Deserializer::from_str(text)
        .map(|document| IgnoredAny::deserialize(document).is_ok());
    serde_yaml::Deserializer::from_str(text)
        .zip(std::iter::once(true).chain(previous_is_whole))
        .map_while(|(document, is_readable)| is_readable.then_some(document))
}

/// The line of the first field in the document with this number, counted from 0.
pub fn line_of_document(text: &str, number: usize) -> Option<usize> {
    let document = documents(text).nth(number)?;
    let stop = Stop(&Cell::new(false));
    Some(TextPosition::of(text, stop.offset(&stop.deserialize(document).err()?)?).line)
}

/// A deserializer that follows `path` and stops at its end.
#[derive(Clone, Copy)]
struct PathSeeker<'a> {
    path: &'a [PathPart],
    /// How many fields with the last key of the path to ignore before it stops.
    skip: usize,
    /// Whether to stop at the value of the last key and not at the key itself.
    to_value: bool,
    stop: Stop<'a>,
}

impl<'de> DeserializeSeed<'de> for PathSeeker<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PathSeeker<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some((PathPart::Key(wanted), path)) = self.path.split_first() else {
            return Err(A::Error::custom("no such key"));
        };
        let mut skip = self.skip;
        let is_last = path.is_empty();
        let stop_at_key = |skip| (is_last && !self.to_value && skip == 0).then_some(self.stop);
        while let Some(is_wanted) =
            map.next_key_seed(KeyMatcher { wanted, stop: stop_at_key(skip) })?
        {
            if is_wanted && !is_last {
                map.next_value_seed(PathSeeker { path, ..self })?;
            } else if is_wanted && self.to_value {
                map.next_value_seed(self.stop)?;
            } else {
                skip -= usize::from(is_wanted);
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Some((PathPart::Index(wanted), path)) = self.path.split_first() else {
            return Err(A::Error::custom("no such item"));
        };
        for _ in 0..*wanted {
            list.next_element::<IgnoredAny>()?;
        }
        if path.is_empty() {
            list.next_element_seed(self.stop)?;
        } else {
            list.next_element_seed(PathSeeker { path, ..self })?;
        }
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(())
    }
}

/// Reads a key and returns whether it is the wanted one. If `stop` is set, it stops there.
struct KeyMatcher<'a> {
    wanted: &'a str,
    stop: Option<Stop<'a>>,
}

impl<'de> DeserializeSeed<'de> for KeyMatcher<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyMatcher<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<bool, E> {
        match self.stop {
            Some(stop) if key == self.wanted => Err(stop.error()),
            _ => Ok(key == self.wanted),
        }
    }
}

/// Stops the parser, and remembers that it has. As a deserializer, it stops at any value.
#[derive(Clone, Copy)]
struct Stop<'a>(&'a Cell<bool>);

impl Stop<'_> {
    fn error<E: Error>(self) -> E {
        self.0.set(true);
        E::custom("stopped")
    }

    /// The offset, in bytes, at which the parser was stopped; `None` if it has failed by itself.
    fn offset(self, error: &serde_yaml::Error) -> Option<usize> {
        error.location().filter(|_| self.0.get()).map(|at| at.index())
    }
}

impl<'de> DeserializeSeed<'de> for Stop<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for Stop<'_> {
    type Value = ();

    /// Every method that is left out fails with an error that quotes this one.
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.set(true);
        f.write_str("nothing")
    }
}
