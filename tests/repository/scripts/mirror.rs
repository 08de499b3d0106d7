//! In the copy that CI builds, a file gets a new time if and only if its content has changed.

use std::fs;

use super::Checkout;

const MIRROR: &str = r#"sh scripts/mirror.sh "$OUTSIDE/mirror""#;

/// The files that cargo would take for changed since the last call of this.
fn mirror_and_list_new_files(checkout: &Checkout) -> Vec<String> {
    let script = format!(
        r#"touch "$OUTSIDE/built"
        until touch "$OUTSIDE/now" && [ "$OUTSIDE/now" -nt "$OUTSIDE/built" ]; do :; done
        {MIRROR}
        cd "$OUTSIDE/mirror" && find src -type f -newer ../built | sort"#
    );
    checkout.succeed(&script).lines().map(str::to_owned).collect()
}

#[test]
fn only_a_change_of_content_makes_a_file_new() {
    let checkout = Checkout::with_copies_of(&["scripts/mirror.sh"]);
    checkout.write("src/a.rs", "one");
    checkout.write("src/b.rs", "one");
    assert_eq!(mirror_and_list_new_files(&checkout), ["src/a.rs", "src/b.rs"]);

    // All files of a fresh clone have new times.
    checkout.succeed("touch src/a.rs src/b.rs");
    assert_eq!(mirror_and_list_new_files(&checkout), [""; 0]);

    // Another text of the same size with an old time is a change, and so is the way back.
    for text in ["two", "one"] {
        checkout.write("src/a.rs", text);
        checkout.succeed("touch --date=2001-01-01 src/a.rs");

        assert_eq!(mirror_and_list_new_files(&checkout), ["src/a.rs"]);
        assert_eq!(fs::read_to_string(checkout.outside("mirror/src/a.rs")).expect("a copy"), text);
    }
}

#[test]
fn nothing_of_an_earlier_run_stays_in_the_copy() {
    let checkout = Checkout::with_copies_of(&["scripts/mirror.sh", ".gitignore"]);
    checkout.write("src/a.rs", "one");
    checkout.write("src/deleted.rs", "one");
    checkout.succeed(MIRROR);

    checkout.succeed(
        r#"rm src/deleted.rs && cd "$OUTSIDE/mirror"
        echo damage >src/a.rs && mkdir .quorate && touch .quorate/ignored litter .git/index.lock"#,
    );

    assert_eq!(mirror_and_list_new_files(&checkout), ["src/a.rs"]);
    checkout.succeed(r#"diff --recursive --exclude=.git . "$OUTSIDE/mirror""#);
}

#[test]
fn a_directory_with_other_files_is_refused_and_keeps_them() {
    let checkout = Checkout::with_copies_of(&["scripts/mirror.sh"]);
    checkout.succeed(r#"mkdir "$OUTSIDE/mirror" && touch "$OUTSIDE/mirror/work""#);

    let (code, printed) = checkout.run(MIRROR);

    assert_eq!(code, Some(2), "{printed}");
    assert_eq!(checkout.succeed(r#"ls -A "$OUTSIDE/mirror""#), "work\n");
}
