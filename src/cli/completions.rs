//! The command `quorate completions`, which prints a completion script for a shell.

use clap_complete::Shell;

/// Print a completion script for a shell
#[derive(clap::Args)]
#[command(after_help = "Example:\n  quorate completions bash > /etc/bash_completion.d/quorate")]
pub(crate) struct Args {
    /// The shell that will read the script
    shell: Shell,
}

#[allow(clippy::unnecessary_wraps, reason = "all commands have the same return type")]
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    // `generate` panics if writing fails, for example on a closed pipe. So it writes to memory, and
    // the script is printed afterwards.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut super::clap_command(), "quorate", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(())
}
