//! The hidden command `quorate as-member`, with which root has a member's user work on that member's data.

use std::io;
use std::process::Command;

use quorate_agent::own_program::own_command_as_member;
use quorate_home::User;
use quorate_node::member_task::do_task_as_member;

/// Do one task on a node's home for the parent process
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The home and the task, as JSON
    request: String,
}

/// The command without its request.
pub(in crate::cli) fn command(user: User) -> io::Result<Command> {
    let mut command = own_command_as_member(user)?;
    command.arg("as-member");
    Ok(command)
}

pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    println!("{}", do_task_as_member(&args.request)?);
    Ok(())
}
