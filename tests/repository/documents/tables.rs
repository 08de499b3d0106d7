//! Checks that the tables which are written by hand list all that the code has, and nothing else.

use std::collections::BTreeSet;

use quorate_cluster::spec::API_VERSION;

use super::{is_product, markdown, read, tracked};

#[test]
fn the_page_of_exit_codes_lists_every_code_of_the_commands_and_no_other() {
    let constant = |line: &str| {
        let (_, code) = line.strip_prefix("pub(crate) const ")?.split_once(": u8 = ")?;
        Some(code.trim_end_matches(';').to_owned())
    };
    let mut codes: BTreeSet<_> = read("src/cli/mod.rs").lines().filter_map(constant).collect();
    codes.extend(["0", "1", "40 to 55"].map(str::to_owned));

    assert_eq!(first_cells("docs/reference/exit-codes.md", "| Code | Meaning |"), codes);
}

#[test]
fn the_page_of_labels_lists_every_label_and_annotation_and_no_other() {
    let is_inside = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let words = words_in("", "quorate.dev/", is_inside);

    // A hyphen at the end makes kubectl remove the label.
    let mut used: BTreeSet<_> =
        words.iter().map(|word| word.trim_end_matches('-').to_owned()).collect();
    // These are the domain alone and the version of the API.
    used.retain(|name| name != "quorate.dev/" && name != API_VERSION);

    assert_eq!(first_cells("docs/reference/labels.md", "| Name | On |"), used);
}

/// The engine's own tests check the metrics of a member, which are on the same page.
#[test]
fn the_page_of_metrics_lists_every_metric_of_a_reconciler_and_no_other() {
    let is_inside = |c: char| c.is_ascii_lowercase() || c == '_';
    let served = words_in("crates/reconcile/src/metrics.rs", "\"quorate_", is_inside);
    let served: BTreeSet<_> = served.iter().map(|name| name.trim_matches('"').to_owned()).collect();

    let rows = first_cells("docs/reference/metrics.md", "Metric of the reconciler |");
    let listed: BTreeSet<_> =
        rows.iter().filter_map(|cell| cell.split('{').next()).map(str::to_owned).collect();
    assert_eq!(listed, served);
}

#[test]
fn the_page_of_the_environment_lists_every_variable_and_no_other() {
    const PAGE: &str = "docs/reference/environment.md";
    let is_inside = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';

    let mut listed = BTreeSet::new();
    for cell in first_cells(PAGE, "| Variable | Read by |") {
        // A cell may have several names, each in backticks. `ETCD_*` is not a single variable.
        let names = cell.split(['`', ',', ' ']).filter(|name| !name.is_empty());
        listed.extend(names.filter(|name| name.chars().all(is_inside)).map(str::to_owned));
    }

    let mut used = words_in("", "QUORATE_", is_inside);
    let of_options = words_in("src/cli", "env = \"", is_inside);
    used.extend(of_options.iter().map(|word| word.trim_start_matches("env = \"").to_owned()));
    // These are prefixes, and variables that only tests set.
    used.retain(|name| !name.ends_with('_') && !name.starts_with("QUORATE_TEST_"));

    let missing: Vec<_> = used.difference(&listed).collect();
    assert!(missing.is_empty(), "{PAGE} lacks {missing:?}");
    for name in listed.difference(&used) {
        assert!(!words_in("", name, |_| false).is_empty(), "{PAGE}: nothing reads {name}");
    }
}

/// The first cell of each row of the tables that begin with `head`, without the backticks around it.
fn first_cells(page: &str, head: &str) -> BTreeSet<String> {
    let text = read(page);
    let rows = markdown::table_rows(&text, head);
    rows.iter().map(|cells| cells[0].trim_matches('`').to_owned()).collect()
}

/// Every word in the sources at or below `place` that begins with `mark`. It ends before the first
/// character that is not `is_inside`.
fn words_in(place: &str, mark: &str, is_inside: impl Fn(char) -> bool) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for file in tracked().into_iter().filter(|file| is_product(file) && file.starts_with(place)) {
        let text = read(&file.to_string_lossy());
        for (at, _) in text.match_indices(mark) {
            let rest = &text[at + mark.len()..];
            let end = rest.find(|c: char| !is_inside(c)).unwrap_or(rest.len());
            found.insert(format!("{mark}{}", &rest[..end]));
        }
    }
    found
}
