//! The release check repeats a part if and only if it has not passed with its present inputs.

use std::collections::BTreeSet;
use std::process::Command;

use super::Checkout;
use crate::documents::{ROOT, read};

const TABLE: &str = ".config/release-check.txt";
const PAGE: &str = "docs/recover.md";
const ROW: &str = "tests/remedies/machine.txt NoQuorum person scenarios story";

/// The real table of parts, with a stand-in for make. It notes its target, and then runs `$DURING`.
fn checkout() -> Checkout {
    let checkout = Checkout::with_copies_of(&[
        TABLE,
        "scripts/beside.sh",
        "scripts/mirror.sh",
        "scripts/release-check.sh",
        "scripts/remedies.sh",
    ]);
    checkout.write_program_outside("make", r#"echo "$1" >>"$OUTSIDE/made"; eval "${DURING:-}""#);

    checkout.write(PAGE, "## Restore\n\nProse.\n\n```sh\nquorate up\n```\n");
    checkout.write("tests/scenarios/guides.rs", &format!("read_page({PAGE:?})"));
    checkout.write("tests/remedies/machine.txt", "NoQuorum | person | scenarios story |\n");
    for platform in ["hosts", "kubernetes", "external"] {
        checkout.write(&format!("tests/remedies/{platform}.txt"), "");
    }
    checkout
}

/// What a run of the release check has done.
struct Run {
    code: Option<i32>,
    printed: String,
    /// The targets of make, sorted and separated by spaces.
    targets: String,
}

fn check(checkout: &Checkout, variables: &str, parts: &str) -> Run {
    let (code, printed) = checkout.run(&format!(
        r#": >"$OUTSIDE/made"; {variables} MAKE="$OUTSIDE/make" sh scripts/release-check.sh {parts}"#
    ));

    let targets = checkout.succeed(r#"sort "$OUTSIDE/made" | xargs"#).trim().to_owned();
    Run { code, printed, targets }
}

#[test]
fn an_edit_repeats_only_the_parts_that_depend_on_it() {
    const ALL: &str = "deep-walk torture-nodes torture-scenarios verify";
    let checkout = checkout();
    let repeated_after = |edit: &str| {
        checkout.succeed(edit);
        let run = check(&checkout, "", "verify torture-nodes torture-scenarios deep-walk");
        assert_eq!(run.code, Some(0), "{}", run.printed);
        run.targets
    };
    let create = |file: &str| format!("mkdir -p $(dirname {file}) && echo new >{file}");

    assert_eq!(repeated_after(":"), ALL);
    assert_eq!(repeated_after("git add --all && touch docs/*"), "");
    assert_eq!(
        repeated_after(&format!(
            "sed -i s/Prose/Words/ {PAGE} && echo '## More' | tee -a {PAGE} tests/remedies/README.md"
        )),
        "verify"
    );
    assert_eq!(repeated_after(&format!("sed -i s/up/down/ {PAGE}")), "torture-scenarios verify");
    assert_eq!(repeated_after(&create("tests/torture/new.rs")), "torture-nodes verify");
    assert_eq!(repeated_after(&create("src/new.rs")), "torture-nodes torture-scenarios verify");
    assert_eq!(repeated_after(&create("crates/plan/src/new.rs")), ALL);
    assert_eq!(repeated_after(&create("unknown/file")), ALL);
    assert_eq!(repeated_after("rm unknown/file"), ALL);
    assert_eq!(repeated_after("chmod +x tests/torture/new.rs"), "torture-nodes verify");

    let with_more_rounds = check(&checkout, "ROUNDS=200", "torture-nodes torture-scenarios");
    assert_eq!(with_more_rounds.targets, "torture-nodes");
    for variable in ["TOO_OLD='a b'", "TOO_OLD='a c'", "TOO_OLD='a c' ETCD=another"] {
        assert_eq!(check(&checkout, variable, "upgrade").targets, "upgrade", "{variable}");
    }
}

#[test]
fn a_part_has_passed_only_with_the_files_that_it_has_tested_to_its_end() {
    let checkout = checkout();

    let failed = check(&checkout, r#"DURING='[ "$1" != deny ]'"#, "deny fuzz");
    assert_eq!((failed.code, failed.targets.as_str()), (Some(1), "deny fuzz"));

    let interrupted = check(&checkout, "DURING='kill $PPID'", "deny fuzz");
    assert_ne!(interrupted.code, Some(0), "{}", interrupted.printed);
    assert_eq!(interrupted.targets, "deny");

    // The part succeeds only if the edit does not reach it.
    let edit = "DURING='echo new >$OUTSIDE/checkout/deny.toml; [ ! -e deny.toml ]'";
    let edited = check(&checkout, edit, "deny fuzz");
    assert_eq!((edited.code, edited.targets.as_str()), (Some(1), "deny"));
    assert!(edited.printed.contains("because deny.toml has changed"), "{}", edited.printed);

    checkout.succeed("rm deny.toml");
    let taken_back = check(&checkout, "", "deny fuzz");
    assert_eq!((taken_back.code, taken_back.targets.as_str()), (Some(0), ""));

    let status = check(&checkout, "", "--status");
    assert_eq!((status.code, status.targets.as_str()), (Some(1), ""));
}

#[test]
fn the_check_fails_until_some_part_has_followed_each_remedy() {
    let checkout = checkout();
    let parts = "verify torture-hosts torture-scenarios upgrade e2e-rest";

    let missed = check(&checkout, "", parts);
    assert_eq!(missed.code, Some(1), "{}", missed.printed);
    assert!(missed.printed.contains(ROW), "{}", missed.printed);

    checkout.write("tests/scenarios/story.rs", "");
    let followed = check(&checkout, &format!("DURING='echo {ROW} >>$QUORATE_FOLLOWED'"), parts);
    assert_eq!(followed.code, Some(0), "{}", followed.printed);
}

#[test]
fn the_table_names_only_files_groups_and_targets_that_exist() {
    let table = read(TABLE);
    let makefile = read("Makefile");
    let names: BTreeSet<&str> = table.lines().collect();

    for line in table.lines().filter(|line| line.starts_with("  ")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["command", target, ..] => {
                assert!(makefile.contains(&format!("\n{target}:")), "{line}");
            }
            ["groups", groups @ ..] => {
                assert!(groups.iter().all(|group| names.contains(group)), "{line}");
            }
            ["files", patterns @ ..] => assert_files_exist(patterns),
            ["variables" | "skips-without", _, ..]
            | ["only-computes" | "follows-remedies"]
            | ["#", ..] => {}
            _ => panic!("{TABLE} has an unknown line: {line}"),
        }
    }
}

fn assert_files_exist(patterns: &[&str]) {
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "--error-unmatch", "--"]);

    let listed = git.args(patterns).current_dir(ROOT).output().expect("git runs");
    assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
}
