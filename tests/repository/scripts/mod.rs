//! Checks the scripts that decide what is built or tested again. A fault in them would hide those of others.

mod mirror;
mod release_check;
mod repeats;
mod static_build;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::documents::ROOT;

/// A small repository with copies of some files of this one.
struct Checkout {
    dir: TempDir,
}

impl Checkout {
    fn with_copies_of(files: &[&str]) -> Checkout {
        let checkout = Checkout { dir: tempfile::tempdir().expect("a temporary directory") };
        for file in files {
            let text = fs::read_to_string(Path::new(ROOT).join(file)).expect("the file is read");
            checkout.write(file, &text);
        }

        let commit =
            "git -c user.name=test -c user.email=test@localhost commit --quiet --message=first";
        checkout.succeed(&format!("git init --quiet && git add --all && {commit}"));
        checkout
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join("checkout").join(file)
    }

    /// A path outside of the repository. Scripts have its directory in `$OUTSIDE`.
    fn outside(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn write(&self, file: &str, text: &str) {
        write_with_folders(&self.path(file), text);
    }

    fn write_program_outside(&self, file: &str, script: &str) {
        let path = self.outside(file);
        write_with_folders(&path, &format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("the mode is set");
    }

    /// Returns the exit code of a script, and all that it has printed. The variables of an enclosing make or
    /// release check do not reach it.
    fn run(&self, script: &str) -> (Option<i32>, String) {
        let output = Command::new("sh")
            .args(["-ec", &format!("exec 2>&1; {script}")])
            .current_dir(self.path(""))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").expect("a PATH"))
            .env("OUTSIDE", self.dir.path())
            .env("HOME", self.dir.path())
            .env("CARGO_TARGET_DIR", self.outside("target"))
            .output()
            .expect("sh runs");

        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    fn succeed(&self, script: &str) -> String {
        let (code, printed) = self.run(script);
        assert_eq!(code, Some(0), "{script}:\n{printed}");
        printed
    }
}

fn write_with_folders(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("a folder")).expect("the folder is made");
    fs::write(path, text).expect("the file is written");
}
