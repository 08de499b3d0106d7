//! Finds the private keys that Quorate has written on this host, for `quorate release` to name them.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use quorate_agent::home::ClusterHome;
use quorate_agent::home::tls_files::{read_file, shared_ca_path};
use quorate_io::tls::managed::{Bundle, BundleName};

use super::HostSpec;

/// The files with private keys in the home, in the copies of its certificates, and beside the cluster
/// file. A file that cannot be read counts as one.
pub(crate) fn find_private_keys(home: &ClusterHome, spec: &HostSpec) -> BTreeSet<PathBuf> {
    let name = &spec.wanted.name;
    let bundles = [BundleName::Ca, BundleName::Members, BundleName::Root, BundleName::Client];
    let mut dirs = Vec::from(bundles.map(|bundle| home.bundle_dir(&bundle)));
    // The directory of a user stays after the spec has dropped that user.
    let users = fs::read_dir(home.dir().join("tls/users")).into_iter().flatten().flatten();
    dirs.extend(users.map(|entry| entry.path()));
    dirs.push(home.credentials_copy_dir());
    dirs.extend(home.members_copy(name).map(|(dir, _)| dir));
    let copies = spec.given.hosts.iter().flat_map(|hosts| &hosts.certificate_copies);
    dirs.extend(copies.map(|copy| PathBuf::from(&copy.directory)));

    let cluster_file = home.last_invocation().and_then(|invocation| invocation.file);
    let ca = cluster_file.map(|file| shared_ca_path(&file, name));
    let files = dirs.iter().flat_map(|dir| Bundle::FILE_NAMES.map(|file| dir.join(file))).chain(ca);

    let has_key = |content: Vec<u8>| String::from_utf8_lossy(&content).contains("PRIVATE KEY-----");
    files
        .filter(|path| read_file(path).map_or(true, |content| content.is_some_and(has_key)))
        .collect()
}
