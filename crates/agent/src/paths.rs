//! The fixed paths of a host, and how paths are compared.

use std::path::{Path, PathBuf};

/// The directory in which the homes of hosts are created.
pub const HOST_HOMES_DIR: &str = "/var/lib/quorate";
/// The cluster file that the agent's unit names.
pub const CLUSTER_FILE: &str = "/etc/quorate/cluster.yaml";

/// The absolute path without symbolic links, as `/proc` reports it for open files. If the end of
/// the path does not exist, that part is kept as it is.
pub fn real_path(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|above| Some((above, above.canonicalize().ok()?)));
    let Some((above, real)) = found else { return path.to_owned() };

    match path.strip_prefix(above) {
        Ok(rest) if rest.as_os_str().is_empty() => real,
        Ok(rest) => real.join(rest),
        Err(_) => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn links_are_resolved_even_if_the_end_of_the_path_no_longer_exists() {
        let root = tempfile::tempdir().unwrap();
        let real = root.path().canonicalize().unwrap();
        fs::create_dir(real.join("one")).unwrap();
        std::os::unix::fs::symlink(real.join("one"), real.join("two")).unwrap();

        assert_eq!(real_path(&real.join("two")), real.join("one"));
        assert_eq!(real_path(&real.join("two/gone/home")), real.join("one/gone/home"));
    }
}
