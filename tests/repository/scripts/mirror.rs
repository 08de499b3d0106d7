//! In the copy that CI builds, a file gets a new time if and only if its content has changed.

use super::Checkout;

const COPY: &str = "$OUTSIDE/target/mirror/source";

/// Updates the copy, and returns the files that cargo would take for changed.
fn mirror_and_list_new_files(checkout: &Checkout) -> Vec<String> {
    let script = r#"touch "$OUTSIDE/built"
        until touch "$OUTSIDE/now" && [ "$OUTSIDE/now" -nt "$OUTSIDE/built" ]; do :; done
        . scripts/mirror.sh
        find src -type f -newer "$OUTSIDE/built" | sort"#;

    checkout.succeed(script).lines().map(str::to_owned).collect()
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
        assert_eq!(checkout.succeed(&format!(r#"cat "{COPY}/src/a.rs""#)), text);
    }

    // Only the time of its target would count.
    let (code, printed) = checkout.run("ln -s a.rs src/link.rs && . scripts/mirror.sh");
    assert_eq!(code, Some(2), "{printed}");
    assert!(printed.contains("src/link.rs"), "{printed}");
}

#[test]
fn nothing_of_an_earlier_run_stays_in_the_copy() {
    let checkout = Checkout::with_copies_of(&["scripts/mirror.sh", ".gitignore"]);
    checkout.write("src/a.rs", "one");
    checkout.write("src/deleted.rs", "one");
    checkout.succeed("touch tracked.log && git add --force . && . scripts/mirror.sh");

    checkout.succeed(&format!(
        r#"rm src/deleted.rs && cd "{COPY}"
        echo damage >src/a.rs && touch ignored.log litter .git/index.lock .git/refs/heads/main.lock"#
    ));

    assert_eq!(mirror_and_list_new_files(&checkout), ["src/a.rs"]);
    checkout.succeed(&format!(r#"diff --recursive --exclude=.git . "{COPY}""#));
}

#[test]
fn in_a_hook_of_git_the_checkout_keeps_its_index_and_others_wait_for_the_copy() {
    let checkout = Checkout::with_copies_of(&["scripts/mirror.sh"]);
    checkout.write("untracked", "one");

    checkout.succeed(
        r#"export GIT_INDEX_FILE="$PWD/.git/index"
        . scripts/mirror.sh
        ! flock --nonblock ../lock true"#,
    );

    assert_eq!(checkout.succeed("git status --short"), "?? untracked\n");
}
