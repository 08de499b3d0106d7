//! Finds the anchors (`&name`) that the parser would confuse with others.
//!
//! YAML lets a document define an anchor again, and later aliases (`*name`) then stand for the new
//! value. `serde_yaml` 0.9.34 (`loader.rs`) numbers an anchor by how many different names came
//! before it. So a repeated anchor shares its number with the next one, and its aliases silently
//! get the value of that one.

use std::collections::BTreeMap;

use super::YamlError;
use super::indicators::{self, Marker};
use crate::text::TextPosition;

/// The error for the first anchor whose aliases would get a wrong value.
pub(super) fn confused_anchor_error(text: &str) -> Option<YamlError> {
    let markers = indicators::markers(text);
    let mut documents = markers.split(|it| matches!(it, Marker::DocumentStart));
    let (offset, name) = documents.find_map(find_confused_anchor)?;
    Some(YamlError {
        at: Some(TextPosition::of(text, offset)),
        path: Vec::new(),
        what: format!("the anchor &{name} is defined again here"),
        fix: format!("give this one and its aliases another name, such as {name}2"),
    })
}

/// The offset and name of an anchor that repeats a name, has an alias, and is not the last one of
/// its document. All other repetitions are read correctly.
fn find_confused_anchor<'a>(document: &[Marker<'a>]) -> Option<(usize, &'a str)> {
    let last_anchor = document.iter().rev().find_map(|marker| match marker {
        Marker::Anchor { offset, .. } => Some(*offset),
        _ => None,
    })?;
    // Each name has the offset of its latest anchor, or `None` as long as it has only one.
    let mut repeated_at = BTreeMap::new();
    document.iter().find_map(|marker| match *marker {
        Marker::Anchor { name, offset } => {
            repeated_at.entry(name).and_modify(|it| *it = Some(offset)).or_insert(None);
            None
        }
        Marker::Alias { name } => {
            let offset = (*repeated_at.get(name)?)?;
            (offset != last_anchor).then_some((offset, name))
        }
        Marker::DocumentStart => None,
    })
}

#[cfg(test)]
mod tests {
    use serde_yaml::Value;

    use crate::yaml::parse_documents;

    #[test]
    fn an_anchor_is_refused_only_if_its_alias_would_get_another_value() {
        for (text, line) in [
            ("a: &x 1\nb: &x 2\nc: *x\nd: &y 3", 2),
            ("a: &x 1\nb: &x 2\nd: &y 3\nc: [*x]", 2),
            ("- &x {a: 1}\n- *x\n- &x {a: 2}\n- {<<: *x}\n- &x {a: 3}", 3),
            ("a: &x 1\n---\n[&x 1,&x 2,*x,&y 3]", 3),
        ] {
            let error = parse_documents(text).expect_err(text);
            assert_eq!(error.at.map(|at| at.line), Some(line), "{text}");
            assert!(error.to_string().ends_with("another name, such as x2"), "{error}");
        }
        for text in [
            "a: &x 1\nb: &x 2\nc: *x",
            "a: &x 2\nc: *x\nb: &x 1\nd: &y 3",
            "a: &x 1\nb: &x 1\nd: &y 2\nc: *y",
            "a: &x 1\n---\nb: &x 2\nc: *x\nd: &y 3",
            "a: &x 2\nb: '&x' # &x\nd: |\n  &x\ne: f &x\nc: *x\ng: &y 3",
            "a: &x 2\nb: [*x]\nd: |\n  &x\nc: *x\ng: &y 3",
        ] {
            let documents = parse_documents(text).expect(text);
            assert_eq!(documents.last().unwrap().1["c"], Value::from(2), "{text}");
        }
    }
}
