//! The path to a field of a YAML document, such as `spec.nodes[0].address`.

use std::fmt::Write as _;

use serde_path_to_error::{Path, Segment};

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
        parts.push(match index {
            Some(index) => PathPart::Index(index),
            None => PathPart::Key(piece.to_owned()),
        });
    }
    parts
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
