//! Runs `scripts/notices.sh` on this repository, and on a small one whose dependency has no licence file.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::documents::ROOT;

fn run_script(root: &Path) -> Output {
    let mut script = Command::new("sh");
    script.arg(root.join("scripts/notices.sh"));
    script.output().expect("sh starts")
}

#[test]
fn the_notices_cover_all_that_is_linked_and_have_each_text_once() {
    let output = run_script(Path::new(ROOT));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let notices = String::from_utf8(output.stdout).expect("UTF-8");

    for linked in ["openraft ", "sled ", "kube ", "Rust's standard library ", "The GNU C Library"] {
        assert!(notices.contains(&format!("\n\n{linked}")), "{linked} is missing");
    }
    for bundled in ["jemalloc/COPYING", "zstd/LICENSE", "LICENSE-BoringSSL"] {
        assert!(notices.contains(&format!("\n    {bundled}: text ")), "{bundled} is missing");
    }
    assert!(notices.contains("Jason Evans"), "jemalloc's copyright is missing");
    for other in ["proptest ", "protox ", "serde_derive ", "quorate-engine "] {
        assert!(!notices.contains(&format!("\n\n{other}")), "{other} is listed");
    }

    let texts = notices.split("\n======== Text ").skip(1);
    let mut texts: Vec<_> = texts.map(|it| it.split_once('\n').expect("a text").1).collect();
    let count = texts.len();
    texts.sort_unstable();
    texts.dedup();
    assert!(count > 50 && texts.len() == count, "{} of {count} texts differ", texts.len());
}

#[test]
fn a_crate_without_a_licence_file_needs_a_licence_whose_text_is_known() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("quorate");
    let write = |name: &str, content: &str| {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        fs::write(file, content).expect("a file");
    };
    for file in
        ["scripts/notices.sh", "LICENSE", "deploy/licenses/NOTICE", "deploy/licenses/LGPL-2.1"]
    {
        write(&format!("quorate/{file}"), &crate::documents::read(file));
    }
    let package = |name| format!("[package]\nname = \"{name}\"\nversion = \"1.0.0\"\n");
    let dependency = "[dependencies]\nbare.path = \"../bare-1.0.0\"\n";
    write("quorate/Cargo.toml", &(package("quorate") + dependency));
    write("quorate/src/lib.rs", "");
    write("bare-1.0.0/src/lib.rs", "");

    for (licence, is_known) in [("Zlib OR MIT", true), ("Zlib", false), ("MIT AND Zlib", false)] {
        let fields = format!("authors = [\"A. Person\"]\nlicense = \"{licence}\"\n");
        write("bare-1.0.0/Cargo.toml", &(package("bare") + &fields));
        let mut cargo = Command::new(env!("CARGO"));
        let locked = cargo.args(["generate-lockfile", "--offline"]).current_dir(&root).output();
        assert!(locked.as_ref().is_ok_and(|it| it.status.success()), "{locked:?}");

        let output = run_script(&root);
        let [notices, errors] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert_eq!(output.status.success(), is_known, "{licence}: {errors}");
        if is_known {
            let entry = "bare 1.0.0: Zlib OR MIT\n    Author: A. Person\n    MIT: text 1\n";
            assert!(notices.contains(entry), "{notices}");
        } else {
            assert!(notices.is_empty() && errors.contains("bare 1.0.0 has no licence file"));
        }
    }
}
