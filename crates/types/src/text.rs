//! Decodes files that people write, before a parser reads them: checks their size and encoding, and
//! finds characters that look like ASCII characters but are others.
//!
//! Such files are not always plain UTF-8. An editor may save a byte order mark or UTF-16, and a
//! text may have a no-break space that was copied from a web page, or the full-width colon of a
//! Japanese keyboard. [`decode_text`] follows the mark. [`look_alikes`] finds such
//! characters, so that an error message can name the wrong character and its position.

use std::borrow::Cow;
use std::fmt;

use encoding_rs::{DecoderResult, UTF_8};

/// The size of the largest file that is read: 4 MiB. A Kubernetes object has at most 1.5 MiB, and a
/// file that a person writes is far smaller.
///
/// Callers read at most one byte more than this from a file, and [`decode_text`] then refuses it.
/// So if somebody gives the path of a disk image by mistake, it is not read completely.
pub const MAX_FILE_BYTES: usize = 4 << 20;

/// Why a file was not accepted as text. Each message ends with what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The file has more than [`MAX_FILE_BYTES`].
    #[error("the file is larger than {} MiB; give the file that was meant", MAX_FILE_BYTES >> 20)]
    TooLarge,
    /// The file is not UTF-8. Most likely it was saved in a legacy code page.
    #[error("the byte 0x{byte:02X} at {at} is not UTF-8; save the file as UTF-8")]
    NotUtf8 {
        /// The first byte that is not UTF-8.
        byte: u8,
        /// The position of that byte.
        at: TextPosition,
    },
    /// The file is UTF-16 with half a character at its end, or with half a surrogate pair.
    #[error("the file begins as UTF-16 and is damaged at {at}; save it as UTF-8")]
    BadUtf16 {
        /// The position after the last character that could be read.
        at: TextPosition,
    },
    /// The file has a zero character. No text has one, so this is another kind of file, or UTF-16
    /// without its byte order mark.
    #[error(
        "there is a zero byte at {at}, so this is no text in UTF-8; give the file that was meant, or \
         save it as UTF-8"
    )]
    Binary {
        /// The position of the first zero character.
        at: TextPosition,
    },
}

/// The text of a file, without its byte order mark. The file is UTF-8, unless that mark says
/// UTF-16.
///
/// # Errors
///
/// The file is too large, has another encoding or is not text.
///
/// ```
/// # use quorate_types::text::decode_text;
/// assert_eq!(decode_text(b"\xef\xbb\xbfname: etcd1").unwrap(), "name: etcd1");
/// assert_eq!(decode_text(b"\xff\xfen\0a\0").unwrap(), "na");
/// ```
pub fn decode_text(bytes: &[u8]) -> Result<String, TextError> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(TextError::TooLarge);
    }

    let mut decoder = UTF_8.new_decoder();
    let max_bytes = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(max_bytes.ok_or(TextError::TooLarge)?);
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);

    if let Some(offset) = text.find('\0') {
        return Err(TextError::Binary { at: TextPosition::of(&text, offset) });
    }
    if result == DecoderResult::InputEmpty {
        return Ok(text);
    }

    let at = TextPosition::of(&text, text.len());
    if decoder.encoding() != UTF_8 {
        return Err(TextError::BadUtf16 { at });
    }
    let invalid = bytes.utf8_chunks().next().and_then(|chunk| chunk.invalid().first());
    Err(TextError::NotUtf8 { byte: invalid.copied().unwrap_or_default(), at })
}

/// As [`decode_text`] without its limits, and with U+FFFD in the place of invalid bytes. This is for
/// formats whose parser skips what it does not need, such as the comments in a PEM file.
pub fn decode_text_lossy(bytes: &[u8]) -> Cow<'_, str> {
    let (text, _encoding, _has_replacements) = UTF_8.decode(bytes);
    text
}

/// A position in a text, counted as editors do: line and column begin at 1, and each character is
/// one column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TextPosition {
    /// The line. A line ends with a line feed, a carriage return or both.
    pub line: usize,
    /// The column, which is the number of the character in the line.
    pub column: usize,
}

impl TextPosition {
    /// The position of the character that begins at the byte `offset` of the text.
    pub fn of(text: &str, offset: usize) -> TextPosition {
        let before = text.get(..offset).unwrap_or(text);
        let mut at = TextPosition { line: 1, column: 1 };
        let mut previous = ' ';
        for c in before.chars() {
            at = match c {
                '\n' if previous == '\r' => at,
                '\n' | '\r' => TextPosition { line: at.line + 1, column: 1 },
                _ => TextPosition { column: at.column + 1, ..at },
            };
            previous = c;
        }
        at
    }
}

impl fmt::Display for TextPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// A character that people take for an ASCII character, or do not see at all. File formats treat it
/// as part of a text and not as that ASCII character. `Display` names it, such as
/// `the full-width ： (U+FF1A)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LookAlike {
    /// The character in the text.
    pub found: char,
    /// The ASCII character that was probably meant; `None` if the character is invisible and has no
    /// meaning.
    pub meant: Option<char>,
}

impl LookAlike {
    /// Describes the character, if it is a look-alike.
    pub fn of(found: char) -> Option<LookAlike> {
        let meant = match found {
            '\u{a0}'
            | '\u{1680}'
            | '\u{2000}'..='\u{200a}'
            | '\u{202f}'
            | '\u{205f}'
            | '\u{3000}' => ' ',
            '\u{ad}'
            | '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}' => return Some(LookAlike { found, meant: None }),
            '“' | '”' | '„' | '‟' | '″' | '«' | '»' => '"',
            '‘' | '’' | '‚' | '‛' | '′' | '´' => '\'',
            '‐' | '‑' | '‒' | '–' | '—' | '―' | '−' | 'ー' => '-',
            '、' => ',',
            '。' => '.',
            '「' => '[',
            '」' => ']',
            // The code of each full-width character is that of the ASCII character plus 0xfee0.
            '！'..='～' => char::from_u32(u32::from(found) - 0xfee0)?,
            _ => return None,
        };
        Some(LookAlike { found, meant: Some(meant) })
    }

    /// What to do about the character, such as `write : instead`.
    pub fn suggested_fix(self) -> String {
        match self.meant {
            _ if self.found == '\t' => "write spaces instead".to_owned(),
            Some(' ') => "write a plain space instead".to_owned(),
            Some('"' | '\'') => "write straight quotes: \" or '".to_owned(),
            Some(meant) => format!("write {meant} instead"),
            None => "delete it".to_owned(),
        }
    }
}

impl fmt::Display for LookAlike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (found, code) = (self.found, u32::from(self.found));
        match (found, self.meant) {
            ('\t', _) => return f.write_str("a tab"),
            ('\u{a0}' | '\u{202f}', _) => f.write_str("a no-break space")?,
            ('\u{3000}', _) => f.write_str("a full-width space")?,
            (_, Some(' ')) => f.write_str("an unusual space")?,
            (_, None) => f.write_str("an invisible character")?,
            ('！'..='～', _) => write!(f, "the full-width {found}")?,
            (_, Some('"' | '\'')) => write!(f, "the curly quote {found}")?,
            (_, Some(meant)) => write!(f, "{found} in place of {meant}")?,
        }
        write!(f, " (U+{code:04X})")
    }
}

/// All look-alikes of a text, each with the byte at which it begins. Parsers should call this only
/// for a value, or after an error, because these characters are harmless in a comment.
///
/// ```
/// # use quorate_types::text::{TextPosition, look_alikes};
/// let text = "NAME=etcd1\nTOKEN=“a”";
/// let (offset, found) = look_alikes(text).next().unwrap();
/// assert_eq!(TextPosition::of(text, offset).to_string(), "line 2, column 7");
/// assert_eq!(found.to_string(), "the curly quote “ (U+201C)");
/// assert_eq!(found.suggested_fix(), "write straight quotes: \" or '");
/// ```
pub fn look_alikes(text: &str) -> impl Iterator<Item = (usize, LookAlike)> + '_ {
    text.char_indices().filter_map(|(offset, c)| Some((offset, LookAlike::of(c)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_files_are_read_and_other_encodings_are_refused() {
        let text = "a: ä𝄞\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|it| it.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|it| it.to_be_bytes()).collect();
        let marked = |mark: &[u8], rest: &[u8]| [mark, rest].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            marked(b"\xef\xbb\xbf", text.as_bytes()),
            marked(b"\xff\xfe", &little),
            marked(b"\xfe\xff", &big),
        ] {
            assert_eq!(decode_text(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode_text(b""), Ok(String::new()));
        let message = |bytes: &[u8]| decode_text(bytes).unwrap_err().to_string();
        assert_eq!(
            message(b"a: b\r\n# gr\xfc\xdfe\n"),
            "the byte 0xFC at line 2, column 5 is not UTF-8; save the file as UTF-8"
        );
        assert!(message(b"\xef\xbb\xbfab\xc3").starts_with("the byte 0xC3 at line 1, column 3"));
        let cut_off = marked(b"\xff\xfe", &little[..little.len() - 3]);
        assert!(message(&cut_off).contains("damaged at line 1, column 5"));
        assert!(message(&little).contains("zero byte at line 1, column 2"), "without a mark");
        assert!(message(b"\x7fELF\x02\0\0").contains("zero byte at line 1, column 6"));
        assert!(
            message(b"\xff\xfe\0\0a\0\0\0").contains("zero byte at line 1, column 1"),
            "UTF-32"
        );
        assert!(
            message(&vec![b' '; MAX_FILE_BYTES + 1]).starts_with("the file is larger than 4 MiB")
        );
    }

    #[test]
    fn a_look_alike_is_named_together_with_what_to_write_instead() {
        let message = |c| LookAlike::of(c).map(|it| format!("{it}; {}", it.suggested_fix()));
        for (found, wanted) in [
            ('\u{a0}', "a no-break space (U+00A0); write a plain space instead"),
            ('\u{200b}', "an invisible character (U+200B); delete it"),
            ('：', "the full-width ： (U+FF1A); write : instead"),
            ('２', "the full-width ２ (U+FF12); write 2 instead"),
            ('ー', "ー in place of - (U+30FC); write - instead"),
            ('’', "the curly quote ’ (U+2019); write straight quotes: \" or '"),
        ] {
            assert_eq!(message(found).as_deref(), Some(wanted));
        }
        assert_eq!(" \t\n-:\"'é日本~".chars().find_map(message), None);
    }
}
