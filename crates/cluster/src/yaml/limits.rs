//! Refuses a text that `serde_yaml` must not be given, because it would take far more time or memory than
//! the text's size suggests, or would read it otherwise than `granit-parser`.

use std::collections::BTreeMap;

use granit_parser::Event;

use super::YamlError;
use super::events::{events, offset};
use crate::text::{MAX_FILE_BYTES, TextPosition};

pub(super) fn check_limits(text: &str) -> Result<(), YamlError> {
    if text.len() > MAX_FILE_BYTES {
        let what = format!("the text is larger than {} MiB", MAX_FILE_BYTES >> 20);
        return Err(YamlError::new(None, what, "give the file that was meant"));
    }

    check_characters(text)?;
    check_tag_directives(text)?;
    check_expanded_size(text)
}

/// YAML allows no control characters. The three rare line breaks end a comment for only one of the two
/// parsers, so what follows them would not be checked.
fn check_characters(text: &str) -> Result<(), YamlError> {
    let is_refused = |character: char| match character {
        '\t' | '\n' | '\r' => false,
        '\u{2028}' | '\u{2029}' => true,
        _ => character.is_control(),
    };
    let Some((offset, character)) = text.char_indices().find(|(_, found)| is_refused(*found))
    else {
        return Ok(());
    };

    let at = TextPosition::of(text, offset);
    let code = u32::from(character);
    let what = format!("an invisible character (U+{code:04X}) stands in column {}", at.column);
    Err(YamlError::new(Some(at), what, "delete it"))
}

/// `serde_yaml` compares each %TAG line with all earlier ones, and copies its prefix for each use.
fn check_tag_directives(text: &str) -> Result<(), YamlError> {
    let mut directives = text.match_indices("%TAG").map(|(offset, _)| offset);
    let begins_line = |&offset: &usize| offset == 0 || text[..offset].ends_with(['\n', '\r']);
    let Some(offset) = directives.find(begins_line) else { return Ok(()) };

    let at = Some(TextPosition::of(text, offset));
    Err(YamlError::new(at, "%TAG lines are not read", "delete it; nothing here has a tag"))
}

/// Counts the bytes that `serde_yaml` reads again for each alias, which the value itself may not show,
/// as that of a long number does not.
fn check_expanded_size(text: &str) -> Result<(), YamlError> {
    struct OpenCollection {
        anchor: Option<usize>,
        bytes_before: usize,
    }

    let mut total_bytes = 0;
    let mut anchored_bytes = BTreeMap::new();
    let mut open_collections = Vec::new();

    for (event, span) in events(text).map_while(Result::ok) {
        let anchor = event.anchor_id();
        let bytes_before = total_bytes;
        total_bytes += event.tag().map_or(0, |tag| tag.suffix().len());

        match event {
            Event::Scalar(value, ..) => {
                total_bytes += value.len();
                anchored_bytes.extend(anchor.map(|anchor| (anchor, total_bytes - bytes_before)));
            }
            Event::SequenceStart(..) | Event::MappingStart(..) => {
                open_collections.push(OpenCollection { anchor, bytes_before });
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some(OpenCollection { anchor: Some(anchor), bytes_before }) =
                    open_collections.pop()
                {
                    anchored_bytes.insert(anchor, total_bytes - bytes_before);
                }
            }
            Event::Alias(anchor) => total_bytes += anchored_bytes.get(&anchor).unwrap_or(&0),
            _ => {}
        }

        if total_bytes > MAX_FILE_BYTES {
            return Err(too_large_error(Some(TextPosition::of(text, offset(&span.start)))));
        }
    }
    Ok(())
}

/// The error for a text whose aliases stand for too much.
pub(super) fn too_large_error(at: Option<TextPosition>) -> YamlError {
    let limit = MAX_FILE_BYTES >> 20;
    let what = format!("with its aliases written out, this is larger than {limit} MiB");
    YamlError::new(at, what, "use fewer aliases (*name)")
}
