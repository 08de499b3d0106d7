//! The hidden command `quorate bound-child`, which runs a program that must not outlive its parent.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt, parent_id};

use rustix::process::{Signal, set_parent_process_death_signal};

use crate::cli::prelude::*;

/// Run a program so that it is stopped when its parent ends
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The process ID of the parent
    parent: u32,
    program: OsString,
    arguments: Vec<OsString>,
}

pub(crate) fn run(Args { parent, program, arguments }: Args) -> Result<()> {
    end_with_parent(parent)?;
    let error = quorate_io::programs::command(&program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// Has the kernel send SIGTERM to this process when its parent ends, also after an `exec`.
pub(in crate::cli) fn end_with_parent(parent: u32) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::TERM))?;
    ensure!(parent_id() == parent, "the parent process has ended");
    Ok(())
}
