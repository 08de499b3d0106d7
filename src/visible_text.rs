//! Writes keys and other names of a cluster's users as text that is safe in a terminal, and reads
//! that text back.

use std::fmt::Write;

use quorate_engine::usage::MAX_SEPARATORS;

/// The longest prefix that a member accepts.
const MAX_PREFIX_BYTES: usize = 1024;

/// One word of visible characters. A backslash is doubled, and every other byte becomes `\xNN`.
pub(crate) fn escape(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    let push_bytes = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "\\x{byte:02x}");
        }
    };

    for chunk in name.utf8_chunks() {
        for letter in chunk.valid().chars() {
            // Rust escapes what is not printable, such as the marks that reverse the direction of text.
            let is_visible = letter.is_ascii_graphic()
                || (!letter.is_whitespace() && letter.escape_debug().len() == 1);
            if letter == '\\' {
                text.push_str(r"\\");
            } else if is_visible {
                text.push(letter);
            } else {
                push_bytes(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        push_bytes(&mut text, chunk.invalid());
    }
    text
}

/// Reads a prefix as a person has typed it, or has copied it from a report.
pub(crate) fn parse_prefix(mut text: &[u8]) -> Result<Vec<u8>, String> {
    let invalid = || r"write a backslash as \\, and any byte as \xNN, such as \x00".to_owned();
    let digit =
        |byte: &u8| char::from(*byte).to_digit(16).and_then(|value| u8::try_from(value).ok());

    let mut prefix = Vec::new();
    loop {
        let (byte, rest) = match text {
            [] => break,
            [b'\\', b'\\', rest @ ..] => (b'\\', rest),
            [b'\\', b'x', high, low, rest @ ..] => {
                let (high, low) = digit(high).zip(digit(low)).ok_or_else(invalid)?;
                (high * 16 + low, rest)
            }
            [b'\\', ..] => return Err(invalid()),
            [byte, rest @ ..] => (*byte, rest),
        };
        prefix.push(byte);
        text = rest;
    }

    if prefix.len() > MAX_PREFIX_BYTES {
        return Err(format!("it is longer than {MAX_PREFIX_BYTES} bytes; give only its beginning"));
    }
    Ok(prefix)
}

/// Reads the separators, which are written like a prefix.
pub(crate) fn parse_separators(text: &str) -> Result<Vec<u8>, String> {
    let separators = parse_prefix(text.as_bytes())?;
    // Each byte is a separator, so a longer character would also split others in the middle.
    if !text.is_ascii() || !(1..=MAX_SEPARATORS).contains(&separators.len()) {
        return Err(format!(r"write 1 to {MAX_SEPARATORS} ASCII characters or \xNN, such as ':.'"));
    }
    Ok(separators)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_name_is_one_visible_word_and_is_read_back_as_a_prefix() {
        let name = ["/größe/日本 \"a\"\\\n\u{1b}[2J\u{9b}\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(escape(&name), r#"/größe/日本\x20"a"\\\x0a\x1b[2J\xc2\x9b\xe2\x80\xae\xff"#);

        for name in [name, (0..=255).collect()] {
            assert_eq!(parse_prefix(escape(&name).as_bytes()), Ok(name));
        }

        for wrong in [r"a\", r"\n", r"\x1", r"\x+1", &"a".repeat(MAX_PREFIX_BYTES + 1)] {
            assert!(parse_prefix(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn separators_are_a_few_single_bytes() {
        assert_eq!(parse_separators(r":\x00\xff"), Ok(b":\0\xff".to_vec()));
        assert!(parse_separators(&":".repeat(MAX_SEPARATORS)).is_ok());
        for wrong in ["", "·", &":".repeat(MAX_SEPARATORS + 1)] {
            assert!(parse_separators(wrong).is_err(), "{wrong}");
        }
    }
}
