//! Keeps the manual short, complete in its index, and about the present release.

use std::path::Path;

use quorate_testkit::manual::scripts_in;

use super::{markdown, markdown_files, read};

/// A person can read this much in an afternoon. The reference and the design notes do not count.
const MAX_MANUAL_WORDS: usize = 36_000;
const MAX_README_WORDS: usize = 900;

#[test]
fn the_index_links_to_every_page() {
    let links = markdown::links(&read("docs/README.md"));

    let mut missing = Vec::new();
    for file in markdown_files() {
        let Ok(page) = file.path.strip_prefix("docs") else { continue };
        let is_linked = links.iter().any(|link| Path::new(&link.target) == page);
        if !is_linked && page != Path::new("README.md") {
            missing.push(page.to_owned());
        }
    }
    assert!(missing.is_empty(), "docs/README.md lacks links to {missing:?}");
}

/// Words are counted as by `wc -w`, with those of code blocks.
#[test]
fn the_manual_and_the_readme_stay_short() {
    let pages = markdown_files().filter(|file| file.folder() == Path::new("docs"));
    let manual: usize = pages.map(|page| page.text.split_whitespace().count()).sum();
    assert!(
        manual <= MAX_MANUAL_WORDS,
        "the pages directly in docs/ have {manual} words, and may have {MAX_MANUAL_WORDS}; move \
         details to docs/reference/, and reasons to docs/design/"
    );

    let readme = read("README.md").split_whitespace().count();
    assert!(
        readme <= MAX_README_WORDS,
        "README.md has {readme} words, and may have {MAX_README_WORDS}"
    );
}

/// `tests/e2e/helm.rs` runs those of the guide.
#[test]
fn the_readme_has_the_commands_of_the_quick_start_on_kubernetes() {
    let [_, install, delete] = scripts_in("docs/kubernetes.md", "Quick start");

    assert_eq!(scripts_in("README.md", "On Kubernetes"), [install, delete]);
}

#[test]
fn neither_the_manual_nor_the_reference_names_a_former_release() {
    let present = minor_version(env!("CARGO_PKG_VERSION")).expect("a version before 1.0");
    let folders = [Path::new("docs"), Path::new("docs/reference")];

    let mut faults = Vec::new();
    for page in markdown_files().filter(|file| folders.contains(&file.folder())) {
        for (line, number) in page.text.lines().zip(1..) {
            if names_former_release(line, present) {
                faults.push(page.fault(number, line));
            }
        }
    }
    assert!(faults.is_empty(), "this belongs into CHANGELOG.md:\n{}", faults.join("\n"));
}

#[test]
fn a_release_is_told_from_other_numbers() {
    for (line, expected) in [
        ("A cluster from before 0.5 has Auto.", true),
        ("Upgrade to 0.4 first.", true),
        ("Agents of release 0.3.1, or older", true),
        ("0.4 refuses the field.", true),
        ("quorate 0.5.0", false),
        ("It takes from 0.2 to 0.4 s.", false),
        ("| CPU | 0.3 | 0.4 |", false),
        ("Listen on 0.0.0.0, as before 3.5.", false),
    ] {
        assert_eq!(names_former_release(line, 5), expected, "{line}");
    }
}

#[test]
fn the_figures_in_the_readme_are_those_on_the_page_of_performance() {
    const PAGE: &str = "docs/performance.md";
    let page = read(PAGE);
    let readme = read("README.md");

    for cells in markdown::table_rows(&readme, "| | etcd") {
        let begin = format!("| {} |", cells[0]);
        let row = page.lines().find(|line| line.starts_with(&begin)).unwrap_or_default();
        for figure in &cells[1..] {
            assert!(row.contains(&format!("| {figure} |")), "{PAGE}: {begin} is not {figure}");
        }
    }
}

/// Whether a line names a release before `0.present`, or the time before any release. A number such as
/// 0.4 may be a measurement too, so the words around it decide.
fn names_former_release(line: &str, present: u32) -> bool {
    const BOUNDS: [&str; 3] = ["before", "since", "until"];
    const LEADING: [&str; 8] = ["quorate", "release", "version", "from", "to", "of", "in", "with"];
    const FOLLOWING: [&str; 5] = ["has", "had", "did", "refuses", "wrote"];
    const UNITS: [&str; 10] =
        ["s", "ms", "seconds", "core", "cores", "kib", "mib", "gib", "percent", "times"];

    let line = line.to_lowercase();
    let words = line.split_whitespace().map(|word| word.trim_matches(|c| ".,;:()[]*`".contains(c)));
    let words: Vec<_> = words.collect();

    words.iter().enumerate().any(|(position, word)| {
        let Some(minor) = minor_version(word) else { return false };
        let previous = words[..position].last().copied().unwrap_or_default();
        let following = &words[position + 1..];

        // In a range, the unit follows the second number.
        if following.iter().take(3).any(|next| UNITS.contains(next)) {
            return false;
        }

        let is_subject = following.first().is_some_and(|next| FOLLOWING.contains(next));
        let is_release = is_subject || LEADING.contains(&previous);
        (is_release && minor < present) || (BOUNDS.contains(&previous) && minor <= present)
    })
}

/// The second number of a version such as 0.4 or 0.4.1.
fn minor_version(word: &str) -> Option<u32> {
    let numbers = word.split('.').map(|number| number.parse().ok());
    let numbers: Vec<u32> = numbers.collect::<Option<_>>()?;
    match numbers[..] {
        [0, minor] | [0, minor, _] => Some(minor),
        _ => None,
    }
}
