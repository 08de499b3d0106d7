//! Reads commands from the manual, so that tests run what people read.

use std::path::Path;

/// The text of a page. `page` is a path from the root of the repository.
pub fn read_page(page: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page);
    std::fs::read_to_string(path).expect("the page")
}

/// The `sh` blocks of a section, in order. `page` is a path from the root of the repository.
///
/// # Panics
///
/// The page has no such section, or another number of blocks in it.
pub fn scripts_in<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let text = read_page(page);
    let section = text.split("\n## ").find(|it| it.lines().next() == Some(heading));
    let blocks =
        section.expect("the section").split("```").filter_map(|it| it.strip_prefix("sh\n"));
    blocks.map(str::to_owned).collect::<Vec<_>>().try_into().expect("the number of blocks")
}
