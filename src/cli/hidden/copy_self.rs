//! The hidden command `quorate copy-self`, which copies the program `quorate` itself to a file. The
//! operator uses it to bring the program into containers that have only an etcd image.

use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;

use quorate_home::files::AtomicFile;

use crate::access::OWN_PROGRAM;
use crate::cli::prelude::*;

const ELF_MAGIC: &[u8] = b"\x7fELF";

/// Copy this program to an executable file
///
/// For an init container, which copies the program into a volume. From there, a container with an
/// etcd image runs it as `quorate node --exec etcd`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The file to write; an existing program is replaced
    dest: PathBuf,
}

pub(crate) fn run(Args { dest }: Args) -> Result<()> {
    let shown = dest.display();
    if dest.file_name().is_none() || dest.is_dir() {
        refuse!("{shown}: is a directory; name the file to be made in it");
    }

    let mut magic = Vec::new();
    if let Ok(file) = File::open(&dest) {
        file.take(ELF_MAGIC.len() as u64).read_to_end(&mut magic)?;
    }
    if !ELF_MAGIC.starts_with(&magic) {
        refuse!("{shown} exists and is no program; name another file");
    }

    copy_to(&dest).with_context(|| format!("cannot copy this program to {shown}"))
}

/// The copy is written under another name and then renamed, for two reasons: Linux does not
/// allow to overwrite a program that runs, and no other process must start an incomplete copy.
fn copy_to(dest: &Path) -> Result<()> {
    let mut program = File::open(OWN_PROGRAM).context(OWN_PROGRAM)?;
    let copy = AtomicFile::create(dest, 0o600)?;
    io::copy(&mut program, &mut copy.file())?;

    // Other users have to run the file, whatever the umask is.
    copy.file().set_permissions(Permissions::from_mode(0o755))?;
    Ok(copy.commit()?)
}
