//! The hidden command `quorate man-pages`, with which the packages get their man pages.

use crate::cli::prelude::*;

/// Write a man page for each command
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory for the pages, which is created
    dir: PathBuf,
}

pub(crate) fn run(Args { dir }: Args) -> Result<()> {
    std::fs::create_dir_all(&dir)
        .and_then(|()| clap_mangen::generate_to(crate::cli::clap_command(), &dir))
        .with_context(|| format!("cannot write into {}", dir.display()))
}
