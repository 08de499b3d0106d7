//! Reads just enough Rust to know which paths a file names.
//!
//! Comments, strings and character literals are dropped; what is left is words and signs. Paths
//! are followed through `use` groups, renames, inline modules, `self` and `super`.

/// A path that a file names, made absolute where it points into this workspace.
#[derive(Debug, PartialEq, Eq)]
pub struct Named {
    pub line: usize,
    pub path: Path,
    /// The name that a `use` gives it, which is `*` for a glob; `None` for a path outside of `use`.
    pub imported_as: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Path {
    /// Inside this workspace, beginning with the name of the crate.
    Ours(Vec<String>),
    /// Of another crate, or a name from nearer by.
    Other(Vec<String>),
}

/// A whole word, or one sign.
#[derive(Debug, PartialEq, Eq)]
pub struct Token<'a> {
    pub line: usize,
    pub text: &'a str,
}

/// The paths in the tokens of a file that is the module `home`.
pub fn paths(tokens: &[Token<'_>], home: &[&str]) -> Vec<Named> {
    let mut reader = Reader {
        tokens,
        at: 0,
        home: home.iter().map(|&s| s.to_owned()).collect(),
        inline: Vec::new(),
        depth: 0,
        found: Vec::new(),
    };
    reader.run();
    reader.found
}

struct Reader<'a> {
    tokens: &'a [Token<'a>],
    at: usize,
    home: Vec<String>,
    /// The depths at which inline modules were opened.
    inline: Vec<usize>,
    depth: usize,
    found: Vec<Named>,
}

impl<'a> Reader<'a> {
    fn peek(&self, ahead: usize) -> &'a str {
        self.tokens.get(self.at + ahead).map_or("", |token| token.text)
    }

    fn is_sep(&self, ahead: usize) -> bool {
        self.peek(ahead) == ":" && self.peek(ahead + 1) == ":"
    }

    fn run(&mut self) {
        while self.at < self.tokens.len() {
            match self.peek(0) {
                "{" => self.depth += 1,
                "}" => {
                    self.depth = self.depth.saturating_sub(1);
                    if self.inline.last() == Some(&self.depth) {
                        self.inline.pop();
                        self.home.pop();
                    }
                }
                "mod" if self.peek(2) == "{" => {
                    self.home.push(self.peek(1).to_owned());
                    self.inline.push(self.depth);
                    self.at += 1;
                }
                // Where a thing may be seen is no import.
                "pub" if self.peek(1) == "(" && self.peek(2) == "in" => {
                    while self.peek(0) != ")" && self.at < self.tokens.len() {
                        self.at += 1;
                    }
                }
                // `use<'a>` in a type captures lifetimes.
                "use" if self.peek(1) != "<" => {
                    self.at += 1;
                    self.tree(&[]);
                    continue;
                }
                "extern" if self.peek(1) == "crate" => {
                    let line = self.tokens[self.at].line;
                    let name = vec![self.peek(2).to_owned()];
                    self.name(line, name, None);
                    self.at += 2;
                }
                first if is_word(first) && (self.is_sep(1) || first == "crate") => {
                    self.plain();
                    continue;
                }
                _ => {}
            }
            self.at += 1;
        }
    }

    /// A path outside `use`: words joined by `::`.
    fn plain(&mut self) {
        let line = self.tokens[self.at].line;
        let mut path = vec![self.peek(0).to_owned()];
        while self.is_sep(1) && is_word(self.peek(3)) {
            self.at += 3;
            path.push(self.peek(0).to_owned());
        }
        self.at += 1;
        // `pub(crate)` names nothing.
        if path != ["crate"] {
            self.name(line, path, None);
        }
    }

    /// One branch of a `use`, up to its comma, closing brace or semicolon.
    fn tree(&mut self, prefix: &[String]) {
        let mut path = prefix.to_vec();
        let line = self.tokens.get(self.at).map_or(0, |t| t.line);
        let mut alias = None;
        loop {
            match self.peek(0) {
                "{" => {
                    self.at += 1;
                    while !matches!(self.peek(0), "}" | "") {
                        let before = self.at;
                        self.tree(&path);
                        // A comma, or something that this reader does not know.
                        if self.peek(0) == "," || self.at == before {
                            self.at += 1;
                        }
                    }
                    self.at += 1;
                    return;
                }
                "as" => {
                    alias = Some(self.peek(1).to_owned());
                    self.at += 2;
                }
                "self" if !path.is_empty() => self.at += 1,
                // A glob names its module.
                "*" => {
                    alias = Some("*".to_owned());
                    self.at += 1;
                }
                // A macro's `$crate` is `crate`.
                ":" | "$" => self.at += 1,
                word if is_word(word) => {
                    path.push(word.to_owned());
                    self.at += 1;
                }
                _ => break,
            }
        }
        let imported_as = alias.or_else(|| path.last().cloned());
        self.name(line, path, imported_as);
    }

    fn name(&mut self, line: usize, path: Vec<String>, imported_as: Option<String>) {
        let mut at = match path.first().map(String::as_str) {
            None => return,
            Some("crate") => Some(self.home[..1].to_vec()),
            Some(name) if name.starts_with("quorate_") => Some(Vec::new()),
            Some("self" | "super") => Some(self.home.clone()),
            Some(_) => None,
        };
        let path = if let Some(at) = &mut at {
            for word in &path {
                match word.as_str() {
                    "crate" | "self" => {}
                    "super" => drop(at.pop()),
                    word => at.push(word.trim_start_matches("quorate_").to_owned()),
                }
            }
            Path::Ours(std::mem::take(at))
        } else {
            Path::Other(path)
        };
        self.found.push(Named { line, path, imported_as });
    }
}

fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// The words and signs of `text`. This works on bytes and with plain loops, because it reads all
/// sources without optimisation.
pub fn tokens(text: &str) -> Vec<Token<'_>> {
    let bytes = text.as_bytes();
    let mut tokens = Vec::new();
    let (mut at, mut line) = (0, 1);
    while at < bytes.len() {
        let start = at;
        match bytes[at] {
            b' ' | b'\t' | b'\r' => at += 1,
            b'\n' => (at, line) = (at + 1, line + 1),
            b'0'..=b'9' => at = word_end(bytes, at),
            b'/' if bytes[at..].starts_with(b"//") => {
                at = text[at..].find('\n').map_or(bytes.len(), |length| at + length);
            }
            first => {
                if let Some(end) = skipped_end(text, at) {
                    at = end.min(bytes.len());
                    line += text[start..at].matches('\n').count();
                } else {
                    at = if is_in_word(first) { word_end(bytes, at) } else { at + 1 };
                    tokens.push(Token { line, text: &text[start..at] });
                }
            }
        }
    }
    tokens
}

/// The place after the block comment, literal or lifetime at `at`, or after the prefix of a literal
/// or of a raw identifier. `None` if a word or a sign begins there.
fn skipped_end(text: &str, at: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    match bytes[at..] {
        [b'/', b'*', ..] => Some(comment_end(bytes, at)),
        [b'"', ..] => Some(string_end(bytes, at)),
        [b'\'', b'\\', ..] => Some(at + 4 + text[at + 3..].find('\'')?),
        [b'\'', ..] => {
            let after_character = at + 1 + text[at + 1..].chars().next()?.len_utf8();
            let is_lifetime = bytes.get(after_character) != Some(&b'\'');
            Some(if is_lifetime { word_end(bytes, at + 1) } else { after_character + 1 })
        }
        [b'b' | b'c', b'"' | b'\'', ..] | [b'b' | b'c', b'r', b'"' | b'#', ..] => Some(at + 1),
        [b'r', b'"' | b'#', ..] => Some(raw_end(text, at + 1)),
        _ => None,
    }
}

/// Outside of comments and literals, only identifiers have characters beyond ASCII.
fn is_in_word(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | 0x80..)
}

fn word_end(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() && is_in_word(bytes[at]) {
        at += 1;
    }
    at
}

/// The place after a block comment that opens at `at`. It may contain others.
fn comment_end(bytes: &[u8], mut at: usize) -> usize {
    let mut depth = 0;
    loop {
        match bytes[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 || at >= bytes.len() {
            return at;
        }
    }
}

/// The place after a string that opens at `open`.
fn string_end(bytes: &[u8], open: usize) -> usize {
    let mut at = open + 1;
    while at < bytes.len() && bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// The place after a raw string whose `r` ends at `from`. Of `r#type`, only `r#` is skipped.
fn raw_end(text: &str, from: usize) -> usize {
    let after_hashes = text[from..].trim_start_matches('#');
    let hashes_end = text.len() - after_hashes.len();
    let Some(inside) = after_hashes.strip_prefix('"') else { return hashes_end };

    let closing = format!("\"{}", &text[from..hashes_end]);
    inside.find(&closing).map_or(text.len(), |length| hashes_end + 1 + length + closing.len())
}
