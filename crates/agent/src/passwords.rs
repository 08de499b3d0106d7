//! Reads the passwords of `spec.auth` from this machine's files.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use quorate_cluster::Fault;
use quorate_cluster::spec::AuthSpec;
use quorate_reconcile::auth::{Password, Passwords};

/// No more of a password's file is read. This is above the longest password in any encoding.
const MAX_FILE_BYTES: u64 = 1024;

/// The password of each user that has a `passwordFile`, or why it cannot be used.
pub fn read_passwords(auth: &AuthSpec) -> Passwords {
    let passwords = auth.users.iter().filter_map(|user| {
        let path = user.password_file.as_ref()?;
        Some((user.name.clone(), read_password(path)))
    });
    passwords.collect()
}

/// What is wrong with the password files of these users on this machine.
pub fn find_password_problems(auth: &AuthSpec) -> Vec<String> {
    let files = auth.users.iter().filter_map(|user| user.password_file.as_deref());
    files.filter_map(|path| read_password(path).err()).map(|fault| fault.to_string()).collect()
}

/// Reads the password in a file. Its version is the time at which the file was last changed.
///
/// # Errors
///
/// The path is no regular file that can be read, or its content is no valid password.
pub fn read_password(path: &str) -> Result<Password, Fault> {
    let read = || -> io::Result<_> {
        // Opening a pipe would block until somebody writes to it.
        let metadata = std::fs::metadata(path)?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }

        let mut content = Vec::new();
        File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut content)?;
        Ok((content, metadata.mtime()))
    };

    let unreadable =
        |error| Fault::new(format!("cannot read {path}: {error}"), "write the password into it");
    let (content, version) = read().map_err(unreadable)?;
    Password::parse(path, &content, version.to_string())
}
