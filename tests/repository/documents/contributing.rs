//! Checks the paths, the targets of make and the safety rules that documents and comments name.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{ROOT, markdown, markdown_files, read, text_files};

#[test]
fn the_documents_name_only_paths_that_exist() {
    let mut faults = Vec::new();
    for file in markdown_files() {
        let bases = [Path::new(ROOT).to_owned(), Path::new(ROOT).join(file.folder())];
        for (line, number) in file.text.lines().zip(1..) {
            for path in named_paths(line) {
                if !bases.iter().any(|base| base.join(path).exists()) {
                    faults.push(file.fault(number, &format!("{path} does not exist")));
                }
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn the_code_map_is_complete_and_short() {
    let text = read("ARCHITECTURE.md");
    let lines = text.lines().count();
    assert!(lines < 200, "ARCHITECTURE.md has {lines} lines; under 200 they get read");
    let named: BTreeSet<&str> = text.lines().flat_map(named_paths).collect();
    for folder in ["src", "crates"] {
        for entry in fs::read_dir(Path::new(ROOT).join(folder)).expect("a readable folder") {
            let entry = entry.expect("an entry");
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{folder}/{name}{}", if entry.path().is_dir() { "/" } else { "" });
            assert!(
                named.contains(path.as_str()),
                "the code map of ARCHITECTURE.md lacks `{path}`"
            );
        }
    }
}

#[test]
fn every_make_target_that_a_document_names_exists() {
    let makefile = read("Makefile");
    let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let targets: BTreeSet<&str> =
        makefile.lines().filter_map(|line| Some(line.split_once(':')?.0)).filter(is_name).collect();
    let phony: BTreeSet<&str> = makefile
        .lines()
        .find_map(|line| line.strip_prefix(".PHONY: "))
        .expect("a .PHONY line")
        .split(' ')
        .collect();
    assert_eq!(targets, phony, "each target is phony");
    let guides = read("CONTRIBUTING.md") + &read("tests/README.md");
    for target in &targets {
        let is_listed = guides.contains(&format!("`make {target}`"));
        assert!(is_listed, "neither CONTRIBUTING.md nor tests/README.md has `make {target}`");
    }

    let documents =
        markdown_files().chain(text_files().filter(|file| file.path == Path::new(".ci/run")));
    let mut found = 0;
    for file in documents {
        let prose = markdown::without_code_blocks(&file.text);
        let lines = file.text.lines().zip(prose.lines()).map(|(line, outside_of_fences)| {
            // A line of prose may begin with the word "make" by chance.
            let is_code = outside_of_fences.is_empty() || line.starts_with("    ");
            if is_code { line } else { line.trim_start().trim_start_matches("make ") }
        });

        for target in lines.flat_map(|line| commands(line, "make ")) {
            found += 1;
            assert!(targets.contains(target), "{} names `make {target}`", file.path.display());
        }
    }
    assert!(found > 5, "only {found} targets are named; is this test still looking?");
}

#[test]
fn each_safety_rule_that_is_referred_to_is_on_its_page() {
    const PAGE: &str = "docs/design/safety.md";
    let page = read(PAGE);
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let number = |line: &str| line.trim_start_matches(['#', ' ']).split_once(". ")?.0.parse().ok();
    let rules: Vec<usize> = headings.filter_map(number).collect();
    let counted: Vec<usize> = (1..=rules.len()).collect();
    assert_eq!(rules, counted, "{PAGE}: the rules are numbered from 1, without a gap or a double");

    let mut faults = Vec::new();
    let mut found = 0;
    for file in text_files() {
        for (line, rule) in safety_rules(&file.text) {
            found += 1;
            if !rules.contains(&rule) {
                faults.push(file.fault(line, &format!("{PAGE} has no rule {rule}")));
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
    assert!(found > 50, "only {found} references were found; is this test still looking?");
}

#[test]
fn paths_targets_and_rules_are_recognised() {
    let paths = |line| named_paths(line).collect::<Vec<_>>();
    assert_eq!(paths("the `crates/plan/src/` and `Makefile`"), ["crates/plan/src/", "Makefile"]);
    assert_eq!(paths("`HOME/cluster.json` `crate::plan` `src/*.rs` `up -f a.yaml`"), [""; 0]);

    let targets = |line| commands(line, "make ").collect::<Vec<_>>();
    assert_eq!(targets("run `make up`, then make sure, then"), ["up"]);
    assert_eq!(targets("make verify   # everything"), ["verify"]);
    assert_eq!(targets("exec make verify </dev/null"), ["verify"]);

    let rules = |text| safety_rules(text).into_iter().map(|(_, rule)| rule).collect::<Vec<_>>();
    assert_eq!(rules("as it was (safety 9, 12): 30 s; safety rules 1-4 and 6"), [9, 12, 1, 4, 6]);
    assert_eq!(rules("fn safety_01_and_2_for_300_s() // Safety 5 to 8. 9 are"), [1, 2, 5, 8]);
    assert_eq!(safety_rules("\n/// safety\n/// 3"), [(2, 3)]);
    assert_eq!(rules("for safety, 30 of them; SAFETY: 1"), [0; 0]);
}

/// The paths of this repository that a line has in backticks, without their anchors.
fn named_paths(line: &str) -> impl Iterator<Item = &str> {
    const TOP: [&str; 11] = [
        "src/", "tests/", "deploy/", "crds/", "charts/", "docs/", "crates/", "scripts/",
        "benches/", "fuzz/", ".ci/",
    ];
    let is_path = |code: &&str| {
        let is_below_top = TOP.iter().any(|top| code.starts_with(top));
        let extension = Path::new(code).extension().unwrap_or_default();
        let is_file = !code.contains('/') && (extension == "md" || extension == "toml");
        (is_below_top || is_file || *code == "Makefile") && !code.contains([' ', '*', '<'])
    };

    let spans = line.split('`').skip(1).step_by(2);
    spans.filter_map(|code| code.split('#').next()).filter(is_path)
}

/// The word after each `program` that a line runs: at the start of the line, after a backtick or
/// after `exec`.
fn commands<'a>(line: &'a str, program: &'a str) -> impl Iterator<Item = &'a str> {
    line.match_indices(program).filter_map(move |(at, _)| {
        let before = line[..at].trim_end_matches("exec ");
        let runs = before.trim_start().is_empty() || before.ends_with('`');
        let rest = &line[at + program.len()..];
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(rest.len());
        (runs && end > 0).then_some(&rest[..end])
    })
}

/// The safety rules that a text refers to, each with its line. References have the forms
/// `safety 9, 12`, `safety rules 1-4` and `safety_01_`, and may continue on the next line.
fn safety_rules(text: &str) -> Vec<(usize, usize)> {
    const BETWEEN: [&str; 4] = ["", "rules", "and", "to"];
    let text = text.to_ascii_lowercase();
    let mut found = Vec::new();
    for (at, word) in text.match_indices("safety") {
        let rest = &text[at + word.len()..];
        if !rest.starts_with([' ', '_', '\n']) {
            continue;
        }
        let line = text[..at].matches('\n').count() + 1;
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !" _-,/!\n".contains(c));
        let words = rest[..end.unwrap_or(rest.len())].split(|c: char| !c.is_ascii_alphanumeric());
        let words = words.filter(|word| !BETWEEN.contains(word));
        found.extend(words.map_while(|word| Some((line, word.parse().ok()?))));
    }
    found
}
