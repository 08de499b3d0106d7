//! Reads a text with `granit-parser`, which tells where each part of it is, and stops at our limit
//! of nesting. It needs time in proportion to the text, and follows no alias.

use granit_parser::{Marker, Options, Parser, Scanner, StrInput};

/// How many levels deep lists and mappings may be nested. No Kubernetes object needs more than
/// about 20.
pub const MAX_NESTING: usize = 100;

/// The documents, collections, scalars and anchors of a text, up to its first error.
pub(super) fn events(text: &str) -> Parser<'_, StrInput<'_>> {
    Parser::new_from_str_with_options(text, options())
}

/// The words and signs of a text. They go on after most errors of its structure.
pub(super) fn tokens(text: &str) -> Scanner<'_, StrInput<'_>> {
    Scanner::with_options(StrInput::new(text), options())
}

/// The byte of the text at which a marker is.
pub(super) fn offset(marker: &Marker) -> usize {
    // Only input that is no `str` lacks these offsets.
    marker.byte_offset().unwrap_or_default()
}

fn options() -> Options {
    granit_parser::options! {
        flow_nesting_limit: MAX_NESTING,
        block_nesting_limit: MAX_NESTING,
        emit_anchor_events: true,
        emit_comments: false,
        // This is what `serde_yaml` does.
        bom_inside_document_as_content: true,
    }
}
