//! Finds the anchors (`&name`) that the parser would confuse with others.
//!
//! YAML lets a document define an anchor again, and later aliases (`*name`) then stand for the new
//! value. `serde_yaml` 0.9.34 (`loader.rs`) numbers an anchor by how many different names came
//! before it. So a repeated anchor shares its number with the next one, and its aliases silently
//! get the value of that one.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::Event;

use super::YamlError;
use super::events::{events, offset};
use crate::text::TextPosition;

/// An anchor with the name of an earlier one in its document.
struct RepeatedAnchor {
    name: String,
    /// The byte of the text at which it begins.
    offset: usize,
    has_alias: bool,
}

/// Refuses the first anchor whose aliases would get a wrong value. That is one which repeats a name,
/// has an alias, and is not the last of its document. All other repetitions are read correctly.
pub(super) fn check_anchors(text: &str) -> Result<(), YamlError> {
    let mut names = BTreeSet::new();
    let mut repeated = BTreeMap::new();
    let mut last_id = 0;

    for (event, span) in events(text).map_while(Result::ok) {
        match event {
            Event::Anchor(id, name) => {
                last_id = id;
                if let Some(name) = names.replace(name.into_owned()) {
                    let offset = offset(&span.start);
                    repeated.insert(id, RepeatedAnchor { name, offset, has_alias: false });
                }
            }
            Event::Alias(id) => {
                if let Some(anchor) = repeated.get_mut(&id) {
                    anchor.has_alias = true;
                }
            }
            Event::DocumentEnd => {
                repeated.remove(&last_id);
                if let Some(anchor) = repeated.values().find(|anchor| anchor.has_alias) {
                    return Err(repetition_error(text, anchor));
                }
                names.clear();
                repeated.clear();
            }
            _ => {}
        }
    }

    Ok(())
}

fn repetition_error(text: &str, anchor: &RepeatedAnchor) -> YamlError {
    let name = &anchor.name;
    YamlError::new(
        Some(TextPosition::of(text, anchor.offset)),
        format!("the anchor &{name} is defined again here"),
        format!("give this one and its aliases another name, such as {name}2"),
    )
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
