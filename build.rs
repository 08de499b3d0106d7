//! Tells the program its commit: `QUORATE_COMMIT` if that is set, and otherwise what git says. Also has
//! the unoptimised build linked so that it starts quickly.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let given = std::env::var("QUORATE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={commit:.12}");

    // Tests start the unoptimised program thousands of times. If it could be loaded at any address, each start
    // would first rewrite half a million pointers.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}

fn checked_out_commit() -> Option<String> {
    let branch = rev_parse(&["--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        // Cargo counts a missing file as changed, and would build the program every time.
        if let Some(file) = rev_parse(&["--git-path", name]).filter(|file| Path::new(file).exists())
        {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(args: &[&str]) -> Option<String> {
    // Sources that were unpacked inside another repository must not get its commit.
    let output =
        Command::new("git").args(["--git-dir=.git", "rev-parse"]).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
