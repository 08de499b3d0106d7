//! Finds the position of a field in a YAML text, and its value exactly as it was typed. The values
//! of `serde_yaml` have neither.

use std::borrow::Cow;
use std::collections::BTreeMap;

use granit_parser::{Event, ScalarStyle, Span};

use super::PathPart;
use super::events::{events, offset};
use crate::text::TextPosition;

/// The line of the field at `path`. If the field is missing, the line of the innermost mapping or
/// list on the path that is in the text.
pub fn line_of(text: &str, path: &[PathPart]) -> Option<usize> {
    let outline = Outline::read(text);
    let field = (1..=path.len()).rev().find_map(|depth| outline.find(&path[..depth], 0))?;
    Some(TextPosition::of(text, field.offset).line)
}

/// The offset, in bytes, of the key of the field at `path`, or of the item if `path` leads to one
/// in a list. If the same mapping has the key more than once, the first `skip` of them are ignored.
pub fn offset_of(text: &str, path: &[PathPart], skip: usize) -> Option<usize> {
    Some(Outline::read(text).find(path, skip)?.offset)
}

/// The value at `path` exactly as it was typed, for example `1e3`, which the parser turns into the
/// number 1000. `None` for a mapping, a list, nothing, and a text in quotes or with a tag.
pub fn plain_scalar<'a>(text: &'a str, path: &[PathPart]) -> Option<&'a str> {
    Outline::read(text).plain_scalar(path)
}

/// The line of the first field in the document with this number, counted from 0.
pub fn line_of_document(text: &str, number: usize) -> Option<usize> {
    let offset = *Outline::read(text).document_offsets.get(number)?;
    Some(TextPosition::of(text, offset).line)
}

/// The index of a node in [`Outline::nodes`].
type NodeIndex = usize;

/// The structure of a text up to its first syntax error, before which a field can still be found.
/// Whoever looks for many fields keeps this, so that the text is read only once.
#[derive(Default)]
pub(crate) struct Outline<'a> {
    nodes: Vec<Node<'a>>,
    /// The outermost node of each document that is a list or a mapping.
    roots: Vec<NodeIndex>,
    /// The byte at which the content of each document begins.
    document_offsets: Vec<usize>,
}

struct Node<'a> {
    /// The byte of the text at which the node begins.
    offset: usize,
    content: Content<'a>,
}

enum Content<'a> {
    Scalar {
        /// The text after its quotes and escapes are resolved.
        value: Cow<'a, str>,
        /// See [`plain_scalar`].
        typed: Option<&'a str>,
    },
    List(Vec<NodeIndex>),
    Mapping {
        /// Each key is followed by its value.
        children: Vec<NodeIndex>,
        /// For the text of each key, all its positions in `children`.
        keys: BTreeMap<Cow<'a, str>, Vec<usize>>,
    },
    /// The node that has the anchor, which is never an alias itself.
    Alias(NodeIndex),
}

/// An entry of a mapping, or an item of a list.
struct Field {
    /// The byte of the text at which its key or the item begins.
    offset: usize,
    /// `None` if a syntax error follows the key.
    value: Option<NodeIndex>,
}

impl<'a> Outline<'a> {
    pub(crate) fn read(text: &'a str) -> Outline<'a> {
        let mut outline = Outline::default();
        let mut open_collections = Vec::new();
        let mut anchored_nodes = BTreeMap::new();

        for (event, span) in events(text).map_while(Result::ok) {
            let index = outline.nodes.len();
            let parent = open_collections.last().copied();
            if let Some(anchor) = event.anchor_id()
                && event.is_node()
            {
                anchored_nodes.insert(anchor, index);
            }

            let content = match event {
                Event::Scalar(value, style, _, tag) => {
                    // The parser gives `~` also for a value that is left out.
                    let is_plain = style == ScalarStyle::Plain && tag.is_none() && value != "~";
                    Content::Scalar { value, typed: span.slice(text).filter(|_| is_plain) }
                }
                Event::SequenceStart(..) => {
                    open_collections.push(index);
                    Content::List(Vec::new())
                }
                Event::MappingStart(..) => {
                    open_collections.push(index);
                    Content::Mapping { children: Vec::new(), keys: BTreeMap::new() }
                }
                Event::SequenceEnd | Event::MappingEnd => {
                    open_collections.pop();
                    continue;
                }
                Event::Alias(anchor) => match anchored_nodes.get(&anchor) {
                    Some(node) => Content::Alias(*node),
                    None => break,
                },
                _ => continue,
            };
            outline.add(parent, span, content);
        }

        outline
    }

    /// As [`plain_scalar`].
    pub(crate) fn plain_scalar(&self, path: &[PathPart]) -> Option<&'a str> {
        match self.content(self.find(path, 0)?.value?) {
            Content::Scalar { typed, .. } => *typed,
            _ => None,
        }
    }

    fn add(&mut self, parent: Option<NodeIndex>, span: Span, content: Content<'a>) {
        let index = self.nodes.len();
        let offset = offset(&span.start);
        self.nodes.push(Node { offset, content });

        let text = match &self.nodes[index].content {
            Content::Scalar { value, .. } => Some(value.clone()),
            _ => None,
        };
        match parent.map(|parent| &mut self.nodes[parent].content) {
            Some(Content::List(items)) => items.push(index),
            Some(Content::Mapping { children, keys }) => {
                let is_key = children.len().is_multiple_of(2);
                if is_key && let Some(key) = text {
                    keys.entry(key).or_default().push(children.len());
                }
                children.push(index);
            }
            _ => {
                self.document_offsets.push(offset);
                if text.is_none() {
                    self.roots.push(index);
                }
            }
        }
    }

    /// The content of a node, or for an alias that of the node which it stands for.
    fn content(&self, node: NodeIndex) -> &Content<'a> {
        match &self.nodes[node].content {
            Content::Alias(anchored) => &self.nodes[*anchored].content,
            content => content,
        }
    }

    /// The field at `path` in the first document that has it. `skip` is as for [`offset_of`].
    fn find(&self, path: &[PathPart], skip: usize) -> Option<Field> {
        let (last, parents) = path.split_last()?;
        self.roots.iter().find_map(|root| {
            let mut node = *root;
            for part in parents {
                node = self.child(node, part, 0)?.value?;
            }
            self.child(node, last, skip)
        })
    }

    fn child(&self, parent: NodeIndex, part: &PathPart, skip: usize) -> Option<Field> {
        match (self.content(parent), part) {
            (Content::List(items), PathPart::Index(index)) => {
                let item = *items.get(*index)?;
                Some(Field { offset: self.nodes[item].offset, value: Some(item) })
            }
            (Content::Mapping { children, keys }, PathPart::Key(key)) => {
                let position = *keys.get(key.as_str())?.get(skip)?;
                let offset = self.nodes[children[position]].offset;
                Some(Field { offset, value: children.get(position + 1).copied() })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::parse_path;

    #[test]
    fn a_field_is_found_in_lists_and_mappings_and_through_an_alias() {
        let text = "# grüße\r\na: &one\r\n  'b': 1\r\nc:\r\n- x\r\n-\r\n  d: {e: 1,\r\n    f: 2}\r\ng: *one";
        for (path, line) in [
            ("a", 2),
            ("a.b", 3),
            ("c[0]", 5),
            ("c[1]", 7),
            ("c[1].d.f", 8),
            ("c[1].d.missing", 7),
            ("c[2]", 4),
            ("g", 9),
            ("g.b", 3),
        ] {
            assert_eq!(line_of(text, &parse_path(path)), Some(line), "{path}");
        }
        assert_eq!(line_of(text, &parse_path("missing")), None);
    }

    #[test]
    fn a_field_is_not_looked_for_behind_a_syntax_error() {
        let line = |text| line_of(text, &parse_path("c"));
        for text in ["a: [*b]", "a: {b: *b}", "a: [*b, {c: 1}]", "a: [\n---\nc: 1"] {
            assert_eq!(line(text), None, "{text}");
            assert_eq!(line_of_document(text, 1), None, "{text}");
        }

        assert_eq!(line("c: 1\na: [*b]"), Some(1));
        assert_eq!(line("a: 1\n---\n---\ntext\n---\nc: [*b]"), Some(6));
    }

    #[test]
    fn a_plain_scalar_is_returned_as_it_was_typed() {
        let text = "a: 1e3 # one\nb: [0x10, 1_000 ]\nc: '1e3'\nd:\ne: &x 010\nf: *x\ng: !!str 1\n";
        let typed = |path: &str| plain_scalar(text, &parse_path(path));

        assert_eq!(["a", "b[0]", "b[1]"].map(typed), [Some("1e3"), Some("0x10"), Some("1_000")]);
        assert_eq!(["e", "f"].map(typed), [Some("010"); 2]);
        assert_eq!(["b", "c", "d", "g", "missing"].map(typed), [None; 5]);
    }
}
