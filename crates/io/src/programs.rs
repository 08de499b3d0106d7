//! Finds and starts other programs, with the `PATH` that the user gave.
//!
//! sled runs the program `sync` whenever it opens a database. That waits for every file system of
//! the host, so one hung mount would keep a member down. sled goes on if it cannot find the program,
//! and the engine syncs sled's files itself. So a process that may open a store has
//! [`EMPTY_SEARCH_PATH`] in its own environment, and starts its children with [`command`].

use std::ffi::{OsStr, OsString};
use std::process::Command;
use std::sync::OnceLock;

/// A `PATH` on which no program is found. An empty text would stand for the working directory.
pub const EMPTY_SEARCH_PATH: &str = "/dev/null";

/// The `PATH` with which this process was started; `None` if it had none.
static GIVEN_SEARCH_PATH: OnceLock<Option<OsString>> = OnceLock::new();

/// Keeps the present `PATH` for [`search_path`] and [`command`]. Call it before changing the variable.
pub fn keep_search_path() {
    GIVEN_SEARCH_PATH.get_or_init(|| std::env::var_os("PATH"));
}

/// The `PATH` with which this process was started; `None` if it had none.
pub fn search_path() -> Option<OsString> {
    GIVEN_SEARCH_PATH.get().cloned().unwrap_or_else(|| std::env::var_os("PATH"))
}

/// A command that is searched on [`search_path`], and that gets it as its `PATH`.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    match search_path() {
        Some(path) => command.env("PATH", path),
        None => command.env_remove("PATH"),
    };
    command
}
