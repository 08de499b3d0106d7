//! Takes the items with `#[cfg(test)]` out of a file, because a unit test may use any module.

use super::source::tokens;

const TEST_ATTRIBUTE: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];

/// An item with one of these words goes on after a comma, unlike a field, a variant or an arm.
const ITEM_WORDS: &[&str] =
    &["const", "enum", "fn", "impl", "let", "static", "struct", "trait", "type"];

/// A file without its tests.
pub struct ShippedCode {
    /// The remaining words and signs, each on the line that it was on.
    pub text: String,
    /// The modules for tests that the file declares, and that have files of their own.
    pub test_modules: Vec<String>,
}

/// Removes the tests, and also comments and literals.
pub fn without_tests(text: &str) -> ShippedCode {
    let (lines, words): (Vec<usize>, Vec<&str>) =
        tokens(text).iter().map(|token| (token.line, token.text)).unzip();

    let mut code = ShippedCode { text: String::new(), test_modules: Vec::new() };
    let mut line = 1;
    let mut index = 0;
    while index < words.len() {
        if words[index] == "#" && words[index..].starts_with(&TEST_ATTRIBUTE) {
            let item = first_item(&words[index..]);
            if let [.., "mod", name, ";"] = item {
                code.test_modules.push((*name).to_owned());
            }
            index += item.len();
            continue;
        }

        while line < lines[index] {
            code.text.push('\n');
            line += 1;
        }
        code.text += words[index];
        code.text += " ";
        index += 1;
    }
    code
}

/// The words of the item, field, variant or arm with which `words` begins, including its attributes.
fn first_item<'a>(words: &'a [&'a str]) -> &'a [&'a str] {
    let mut depth = 0;
    let mut ends_at_comma = true;
    for (index, word) in words.iter().enumerate() {
        match (*word, depth) {
            (";", 0) | ("}", 1) => return &words[..=index],
            (",", 0) if ends_at_comma => return &words[..=index],
            // The last field of a list needs no comma.
            (")" | "]" | "}", 0) => return &words[..index],
            (")" | "]" | "}", _) => depth -= 1,
            ("(" | "[" | "{", _) => depth += 1,
            (word, 0) if ITEM_WORDS.contains(&word) => ends_at_comma = false,
            _ => {}
        }
    }
    words
}
