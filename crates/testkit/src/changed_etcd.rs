//! Scripts that stand in for other releases of etcd, of which a test machine has only one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The etcd on the `PATH`.
pub const UNCHANGED: &str = r#"exec etcd "$@""#;
/// Is many versions ahead of any cluster.
pub const SKIPS_VERSIONS: &str = "echo 'etcd Version: 3.99.0'";
/// Ends with a message that etcd also has for damaged data.
pub const PANICS: &str =
    r#"[ "$1" = --version ] && exec etcd "$1"; echo 'panic: proto: wrong wireType' >&2; exit 2"#;

/// Puts one of these scripts in place by a rename, as a package manager does.
pub fn install(path: &Path, script: &str) {
    let draft = path.with_extension("new");
    fs::write(&draft, format!("#!/bin/sh\n{script}\n")).expect("a script");
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o755)).expect("an executable script");
    fs::rename(draft, path).expect("a rename");
}

/// Puts a copy of a real etcd in place, by default of that on the `PATH`.
pub fn install_binary(path: &Path, etcd: Option<&Path>) {
    // A file that this process has open for writing could be inherited, and would then be busy.
    let script = r#"cp "$(command -v "$1")" "$2.new" && mv "$2.new" "$2""#;
    let mut copy = std::process::Command::new("sh");
    copy.args(["-c", script, "sh"]).args([etcd.unwrap_or(Path::new("etcd")), path]);
    assert!(copy.status().expect("a shell").success());
}
