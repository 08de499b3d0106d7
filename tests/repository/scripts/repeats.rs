//! Checks that `make repeats` hides no failure of any of its repeats.

use std::fs;
use std::process::Command;

/// Runs the target with a stand-in for nextest, which fails in one of its runs. Returns whether make has
/// succeeded, and how often the stand-in has run.
fn make_with(repeats: &str, failing_run: usize) -> (bool, usize) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (script, runs) = (dir.path().join("nextest"), dir.path().join("nextest.runs"));
    let text = format!(r#"echo >>"$0.runs"; [ "$(wc -l <"$0.runs")" != {failing_run} ]"#);
    fs::write(&script, text).expect("the script is written");
    fs::write(&runs, "").expect("the count is written");

    let made = Command::new("make")
        .args(["--assume-old=prepare", "repeats"])
        .args([format!("REPEATS={repeats}"), format!("nextest=sh '{}'", script.display())])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env_remove("MAKEFLAGS")
        .output()
        .expect("make runs");

    (made.status.success(), fs::read_to_string(runs).expect("the count is read").lines().count())
}

#[test]
fn all_repeats_run_and_a_failure_of_any_fails_the_target() {
    assert_eq!(make_with("3", 4), (true, 3));
    for failing_run in 1..=3 {
        assert_eq!(make_with("3", failing_run), (false, 3), "run {failing_run} fails");
    }
}

#[test]
fn a_number_of_repeats_that_would_run_nothing_is_refused() {
    assert_eq!(make_with("1", 2), (true, 1));
    for repeats in ["0", "five", ""] {
        assert_eq!(make_with(repeats, 2), (false, 0), "{repeats:?}");
    }
}
