//! Scans a text for YAML's indicators, which are characters such as colons and brackets, without
//! parsing it. Finds brackets that are nested too deep, anchors and aliases, and characters that
//! only look like an indicator, such as a full-width colon.
//!
//! The scan recognises quotes, comments and block scalars, but may be wrong in rare cases. This
//! changes no value: the limit on nesting is far above what people write, anchors are only checked,
//! and the look-alike characters are used only after the parser has failed, to find the likely
//! cause.

use super::MAX_NESTING;
use crate::text::LookAlike;

/// The offset, in bytes, of the first bracket that is nested deeper than [`MAX_NESTING`].
pub(super) fn too_deep_offset(text: &str) -> Option<usize> {
    scan(text).too_deep_offset
}

/// All characters that look like a space in the indentation or like an indicator, where that would
/// have a meaning to YAML.
pub(super) fn look_alikes(text: &str) -> Vec<FoundLookAlike> {
    scan(text).look_alikes
}

/// The anchors, the aliases and the starts of documents, in the order of the text.
pub(super) fn markers(text: &str) -> Vec<Marker<'_>> {
    scan(text).markers
}

/// What decides the value that an alias stands for.
pub(super) enum Marker<'a> {
    /// `&name`, which begins at the byte `offset` of the text.
    Anchor { name: &'a str, offset: usize },
    /// `*name`.
    Alias { name: &'a str },
    /// `---`, after which no earlier anchor counts.
    DocumentStart,
}

/// A look-alike character and its position.
#[derive(Clone, Copy)]
pub(super) struct FoundLookAlike {
    pub(super) character: LookAlike,
    /// The line of the character, from 1.
    pub(super) line: usize,
    /// The byte of the text at which the character begins.
    pub(super) offset: usize,
}

/// The results of a scan so far, and its state at the end of a line.
#[derive(Default)]
struct Scan<'a> {
    too_deep_offset: Option<usize>,
    look_alikes: Vec<FoundLookAlike>,
    markers: Vec<Marker<'a>>,
    /// The number of the current line, from 1.
    line: usize,
    /// The number of open brackets.
    depth: usize,
    /// The quotation mark that is still open.
    quote: Option<char>,
    /// The indentation of the line on which a block scalar (`|` or `>`) began. All following lines
    /// that are indented further belong to it.
    block_scalar: Option<usize>,
}

fn scan(text: &str) -> Scan<'_> {
    let mut scan = Scan::default();
    let mut offset = 0;
    let mut previous = "\n";
    for line in text.split_inclusive(['\n', '\r']) {
        // A carriage return and a line feed together end one line.
        scan.line += usize::from(!(line == "\n" && previous.ends_with('\r')));
        previous = line;
        scan.scan_line(line.trim_end_matches(['\n', '\r']), offset);
        offset += line.len();
        if scan.too_deep_offset.is_some() {
            break;
        }
    }
    scan
}

impl<'a> Scan<'a> {
    /// Scans the line that begins at the byte `offset` of the text.
    fn scan_line(&mut self, line: &'a str, offset: usize) {
        if line.strip_prefix("---").is_some_and(ends_word) {
            self.markers.push(Marker::DocumentStart);
        }
        let content = line.trim_start();
        let indent = line.len() - line.trim_start_matches(' ').len();
        if self.quote.is_none() {
            let is_text = self.block_scalar.is_some_and(|header| indent > header);
            if content.is_empty() && !is_text {
                // A line with only an unusual space in it looks empty, but YAML reads this space as
                // a word.
                let mut all = line.char_indices();
                let found = all.find_map(|(at, c)| Some((at, LookAlike::of(c)?)));
                if let Some((at, found)) = found {
                    self.record_look_alike(offset + at, found);
                }
            }
            if content.is_empty() || content.starts_with('#') || is_text {
                return;
            }
            self.block_scalar = None;
            if self.depth == 0
                && let Some(at) = line[..line.len() - content.len()].find('\t')
            {
                self.record_look_alike(offset + at, LookAlike { found: '\t', meant: Some(' ') });
            }
        }
        // Whether a key, a value or a list item may begin at the present character.
        let mut may_begin = true;
        // Whether the word that is being read could be a key, so that a colon may follow it.
        let mut is_key = false;
        let mut after_blank = true;
        let mut escaped = false;
        // Where the name of the latest anchor, alias or tag ends in the line.
        let mut name_end = 0;
        for (at, c) in line.char_indices() {
            let rest = &line[at + c.len_utf8()..];
            if let Some(quote) = self.quote {
                match c {
                    _ if escaped => escaped = false,
                    '\\' if quote == '"' => escaped = true,
                    c if c == quote => self.quote = None,
                    _ => {}
                }
                (may_begin, after_blank) = (false, false);
                continue;
            }
            if matches!(c, ' ' | '\t') {
                after_blank = true;
                continue;
            }
            let in_brackets = self.depth > 0;
            match c {
                _ if at < name_end => {}
                '#' if after_blank => return,
                '"' | '\'' if may_begin => self.quote = Some(c),
                '[' | '{' if may_begin || in_brackets => {
                    self.depth += 1;
                    if self.depth > MAX_NESTING {
                        self.too_deep_offset = Some(offset + at);
                        return;
                    }
                    (may_begin, is_key) = (true, false);
                }
                ']' | '}' if in_brackets => {
                    self.depth -= 1;
                    (may_begin, is_key) = (false, false);
                }
                ',' if in_brackets => (may_begin, is_key) = (true, false),
                ':' if ends_word(rest) || in_brackets => (may_begin, is_key) = (true, false),
                '-' | '?' if may_begin && ends_word(rest) => {}
                '|' | '>' if may_begin && !in_brackets && begins_block_scalar(rest) => {
                    self.block_scalar = Some(indent);
                    return;
                }
                '!' if may_begin => {
                    name_end = at + 1 + rest.find([' ', '\t']).unwrap_or(rest.len());
                }
                '&' | '*' if may_begin => {
                    name_end = at + 1 + self.record_name(c, rest, offset + at);
                }
                c => {
                    if let Some(found) = LookAlike::of(c) {
                        let replaces_indicator = match found.meant {
                            None | Some(' ' | '"' | '\'' | '[' | '{') => may_begin,
                            Some('-') => may_begin && ends_word(rest),
                            Some(':') => is_key,
                            Some(',' | ']' | '}') => in_brackets,
                            Some('#') => after_blank,
                            Some(_) => false,
                        };
                        if replaces_indicator {
                            self.record_look_alike(offset + at, found);
                        }
                        if matches!(found.meant, None | Some(' ')) {
                            after_blank = true;
                            continue;
                        }
                    }
                    let in_key = c.is_ascii_alphanumeric() || "_-./".contains(c);
                    (may_begin, is_key) = (false, in_key && (may_begin || is_key));
                }
            }
            after_blank = false;
        }
    }

    /// Records the anchor or alias that `sign` begins at `offset`, and returns the length of its
    /// name, with which `rest` begins.
    fn record_name(&mut self, sign: char, rest: &'a str, offset: usize) -> usize {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        let name = rest.split(|c| !is_in_name(c)).next().unwrap_or_default();
        self.markers.push(match sign {
            '&' => Marker::Anchor { name, offset },
            _ => Marker::Alias { name },
        });
        name.len()
    }

    fn record_look_alike(&mut self, offset: usize, character: LookAlike) {
        self.look_alikes.push(FoundLookAlike { character, line: self.line, offset });
    }
}

/// Whether the text before `rest` ends a word, because `rest` is empty or begins with a space or a
/// character that looks like one.
fn ends_word(rest: &str) -> bool {
    let is_blank = |c: char| {
        c.is_whitespace() || LookAlike::of(c).is_some_and(|it| matches!(it.meant, None | Some(' ')))
    };
    rest.chars().next().is_none_or(is_blank)
}

/// Whether a `|` or `>` before `rest` begins a block scalar. If so, only signs, digits and a
/// comment follow on the line.
fn begins_block_scalar(rest: &str) -> bool {
    let rest = rest.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-'));
    let rest = rest.trim_start();
    rest.is_empty() || rest.starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_alike_is_found_in_the_place_of_an_indicator_and_not_within_a_text() {
        for (text, wanted) in [
            ("a:\n\tb: c", Some((3, '\t'))),
            ("a:\n  b: 1\n\u{a0}\u{a0}c: 2", Some((10, '\u{a0}'))),
            ("a:\u{3000}b", Some((2, '\u{3000}'))),
            ("a: 1\n \u{a0}\nb: 2", Some((6, '\u{a0}'))),
            ("a:\n  b：c", Some((6, '：'))),
            ("－ a", Some((0, '－'))),
            ("a: 1 ＃ b", Some((5, '＃'))),
            ("a: “b”", Some((3, '“'))),
            ("a: [b，c]", Some((5, '，'))),
            ("a: ｛b: c｝", Some((3, '｛'))),
            // Nothing is found here: texts may have such characters, and tabs are allowed in such
            // places.
            ("# ＃ a：b\n\t# c\n\t\n  a: 日本語：説明", None),
            ("a: 'b：c' # “d”\nb: \"\\\"“ ’\"", None),
            ("a: |\n  b：c\n  “d”\nb: c", None),
            ("a: {b: c,\n\td: e}\nb:\tc", None),
            ("a: b－c \u{a0}d “e”", None),
        ] {
            let found = look_alikes(text).first().map(|it| (it.offset, it.character.found));
            assert_eq!(found, wanted, "{text}");
        }
    }

    #[test]
    fn brackets_in_texts_and_comments_do_not_count_as_nesting() {
        let many = "[".repeat(2 * MAX_NESTING);
        for text in [
            format!("a: '{many}'\nb: \"{many}\""),
            format!("a: |\n  {many}\n\n  {many}\nb: x{many}"),
            format!("# {many}\na: b # {many}"),
            "a: [b, {c: [d]}]\n".repeat(2 * MAX_NESTING),
            "- {<<: *a}\n- [*a]\n".repeat(2 * MAX_NESTING),
        ] {
            assert_eq!(too_deep_offset(&text), None, "{text}");
        }
        assert_eq!(too_deep_offset(&many), Some(MAX_NESTING));
        assert_eq!(
            too_deep_offset(&format!("a: &b {}", "{c: ".repeat(200))),
            Some(6 + 4 * MAX_NESTING)
        );
    }
}
