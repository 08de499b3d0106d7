//! Finds the character that has made a text fail, if it only looks like a space or like one of YAML's
//! indicators, such as a full-width colon. The parser takes it for a part of a word, and often fails
//! only some lines later.

use std::ops::Range;

use granit_parser::{ScalarStyle, TokenType};

use super::YamlError;
use super::events::{offset, tokens};
use crate::text::{LookAlike, TextPosition, look_alikes};

const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// The error that names a character which looks like another one. It is at the byte `offset` of the
/// text.
pub fn look_alike_error(text: &str, offset: usize, found: LookAlike) -> YamlError {
    let at = TextPosition::of(text, offset);
    let what = if found.found == '\t' {
        "a tab stands in the indentation, where only spaces count".to_owned()
    } else {
        format!("{found} stands in column {}", at.column)
    };
    YamlError::new(Some(at), what, found.suggested_fix())
}

/// The error that names the character which has most likely made the parser fail at this byte.
pub(super) fn find_likely_cause(text: &str, failed_at: usize) -> Option<YamlError> {
    let failed_line = line_around(text, failed_at);
    let before_line = &text[..failed_line.start];
    let previous_line = line_around(text, before_line.trim_end_matches(LINE_ENDS).len());
    let layout = Layout::read(text);

    for (offset, character) in look_alikes(&text[..failed_line.end]) {
        // The parser may notice a wrong space, colon, dash or hash only much later. A curly quote or a
        // full-width bracket can also be part of a text, so it counts only near the failure.
        let has_late_effect = matches!(character.meant, None | Some(' ' | ':' | '-' | '#'));
        let is_near = has_late_effect || offset >= previous_line.start;
        if is_near && layout.has_indicator_at(text, offset, character) {
            return Some(look_alike_error(text, offset, character));
        }
    }

    let line = &text[failed_line.clone()];
    let tab = failed_line.start + line.len() - line.trim_start_matches(' ').len();
    if text[tab..].starts_with('\t') && !contains(&layout.brackets, tab) {
        return Some(look_alike_error(text, tab, LookAlike { found: '\t', meant: Some(' ') }));
    }
    None
}

/// The bytes of the line that has this one, without its line end.
fn line_around(text: &str, offset: usize) -> Range<usize> {
    let (before, after) = text.split_at(text.floor_char_boundary(offset));
    let start = before.rfind(LINE_ENDS).map_or(0, |line_end| line_end + 1);
    start..before.len() + after.find(LINE_ENDS).unwrap_or(after.len())
}

/// The parts of a text in which a look-alike can do harm. Each list is in the order of the text.
#[derive(Default)]
struct Layout {
    /// The scalars without quotes. In comments, quotes and block scalars, any character may be meant.
    unquoted: Vec<Range<usize>>,
    /// The outermost lists and mappings in brackets. One that is not closed has no end.
    brackets: Vec<Range<usize>>,
    /// How many brackets are open at the end of what has been read.
    depth: usize,
}

impl Layout {
    fn read(text: &str) -> Layout {
        let mut layout = Layout::default();
        let mut scanned_bytes = 0;

        for token in tokens(text).map_while(Result::ok) {
            let span = token.span();
            let bytes = offset(&span.start)..offset(&span.end);
            scanned_bytes = scanned_bytes.max(bytes.end);

            match token.token_type() {
                TokenType::Scalar(ScalarStyle::Plain, _) => layout.unquoted.push(bytes),
                TokenType::FlowSequenceStart | TokenType::FlowMappingStart => {
                    layout.open_bracket(bytes.start);
                }
                TokenType::FlowSequenceEnd | TokenType::FlowMappingEnd => {
                    layout.close_bracket(bytes.start);
                }
                _ => {}
            }
        }

        // A scanner that fails withholds its last tokens, and the cause is often among them.
        layout.unquoted.push(scanned_bytes..text.len());
        for (offset, bracket) in text[scanned_bytes..].match_indices(['[', '{', ']', '}']) {
            match bracket {
                "[" | "{" => layout.open_bracket(scanned_bytes + offset),
                _ => layout.close_bracket(scanned_bytes + offset),
            }
        }
        layout
    }

    fn open_bracket(&mut self, offset: usize) {
        if self.depth == 0 {
            self.brackets.push(offset..usize::MAX);
        }
        self.depth += 1;
    }

    fn close_bracket(&mut self, offset: usize) {
        if self.depth == 1
            && let Some(outermost) = self.brackets.last_mut()
        {
            outermost.end = offset;
        }
        self.depth = self.depth.saturating_sub(1);
    }

    /// Whether the character that was meant would have a meaning to YAML at this byte.
    fn has_indicator_at(&self, text: &str, offset: usize, character: LookAlike) -> bool {
        // The scanner skips a byte order mark before a document, which `serde_yaml` does not.
        let is_skipped_mark =
            character.found == '\u{feff}' && line_around(text, offset).start == offset;
        if !is_skipped_mark && !contains(&self.unquoted, offset) {
            return false;
        }

        let before = &text[..offset];
        let after = &text[offset + character.found.len_utf8()..];
        let is_in_key = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
        match character.meant {
            None | Some(' ' | '"' | '\'' | '[' | '{') => self.may_begin_node(before),
            Some('-') => self.may_begin_node(before) && after.starts_with(char::is_whitespace),
            Some(':') => {
                let before_key = before.trim_end_matches(is_in_key);
                before_key.len() < before.len() && self.may_begin_node(before_key)
            }
            Some(',' | ']' | '}') => contains(&self.brackets, offset),
            Some('#') => before.is_empty() || before.ends_with(char::is_whitespace),
            Some(_) => false,
        }
    }

    /// Whether a key, a value or an item may begin after this beginning of the text.
    fn may_begin_node(&self, before: &str) -> bool {
        match before.trim_end_matches([' ', '\t']).chars().next_back() {
            None | Some('\n' | '\r' | ':' | '-' | '?') => true,
            Some('[' | '{' | ',') => contains(&self.brackets, before.len()),
            Some(_) => false,
        }
    }
}

/// Whether one of these sorted ranges has the offset.
fn contains(ranges: &[Range<usize>], offset: usize) -> bool {
    let candidate = ranges.partition_point(|range| range.end <= offset);
    ranges.get(candidate).is_some_and(|range| range.contains(&offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_alike_is_found_in_the_place_of_an_indicator_and_not_within_a_text() {
        for (text, wanted) in [
            ("a:\n\tb: c", Some((2, 1))),
            ("- {a: b}\n\t- c", Some((2, 1))),
            ("\u{feff}a: 1\nb: 2", Some((1, 1))),
            ("a:\n  b: 1\n\u{a0}\u{a0}c: 2", Some((3, 1))),
            ("a:\u{3000}b", Some((1, 3))),
            ("a: 1\n \u{a0}\nb: 2", Some((2, 2))),
            ("a:\n  b：c", Some((2, 4))),
            ("a: 1\nb：c\nd: 2", Some((2, 2))),
            ("－ a", Some((1, 1))),
            ("a: 1 ＃ b", Some((1, 6))),
            ("a: “b”", Some((1, 4))),
            ("a: [b，c]", Some((1, 6))),
            ("a: ｛b: c｝", Some((1, 4))),
            // Texts may have such characters, and tabs are allowed in brackets and before a value.
            ("# ＃ a：b\n  a: 日本語：説明", None),
            ("a: 'b：c' # “d”\nb: \"\\\"“ ’\"", None),
            ("a: |\n  b：c\n  “d”\nb: c", None),
            ("a: {b: c,\n\td: e}", None),
            ("{\n\t\"a\": \"b\" \"c\"", None),
            ("b:\tc", None),
            ("a: b－c \u{a0}d “e”", None),
            ("a: “b”\nc: d\ne: f", None),
        ] {
            let at = find_likely_cause(text, text.len()).and_then(|error| error.at);
            assert_eq!(at.map(|at| (at.line, at.column)), wanted, "{text}");
        }
    }
}
