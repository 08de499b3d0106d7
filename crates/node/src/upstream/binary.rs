//! Finds an upstream etcd's binary, reads its version, and starts it.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quorate_cluster::render::NodeConfig;
use quorate_cluster::{EtcdRelease, ExitKind};
use quorate_home::NodeHome;
use tokio::process::{Child, Command};

use super::messages::{EtcdVersion, OLDEST_VERSION, default_flags};
use crate::notify;
use crate::refusal::StartRefusal;

/// Directories that are searched for a program that is not on the `PATH`. Container images of etcd
/// have its binary in one of these.
const FALLBACK_DIRS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/"];

/// The binary of an upstream etcd that can be run.
#[derive(Clone, Debug)]
pub struct EtcdBinary {
    path: PathBuf,
    release: EtcdRelease,
}

impl EtcdBinary {
    /// Runs the binary to read its version. A name without a slash is searched on the `PATH` and
    /// then in [`FALLBACK_DIRS`].
    ///
    /// # Errors
    ///
    /// [`StartRefusal`] if it is not found, cannot be run, is no etcd, or is older than 3.4.
    pub async fn new(path: &Path) -> Result<Self, StartRefusal> {
        let on_path = quorate_io::programs::search_path().unwrap_or_default();
        let path = &find_program(path, search_dirs(&on_path)).ok_or_else(|| {
            let dirs = FALLBACK_DIRS.join(", ");
            let name = path.display();
            bad_config_refusal(format!(
                "no program {name} is on the PATH ({}) or in {dirs}",
                on_path.display()
            ))
        })?;
        let output = command_without_settings(path)
            .arg("--version")
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|e| {
                bad_config_refusal(format!("the engine {} cannot be run: {e}", path.display()))
            })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let release = EtcdRelease::parse(&text).ok_or_else(|| {
            let said = text.trim().lines().next().unwrap_or_default();
            bad_config_refusal(format!("{} is no etcd: it says {said:?}", path.display()))
        })?;
        let version = release.version;
        if version < OLDEST_VERSION {
            return Err(bad_config_refusal(format!(
                "{} is etcd {}.{}, which has no learners: 3.4 is the oldest that can be run",
                path.display(),
                version.0,
                version.1
            )));
        }
        Ok(EtcdBinary { path: path.to_owned(), release })
    }

    /// Where the binary is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The program that restores snapshots for this etcd: `etcdutl`, or `etcdctl` before 3.5. One
    /// beside the binary is preferred, because it has the same version.
    ///
    /// # Errors
    ///
    /// [`StartRefusal`] if there is none.
    pub fn snapshot_tool(&self) -> Result<Command, StartRefusal> {
        let name = if self.version().1 < 5 { "etcdctl" } else { "etcdutl" };
        let on_path = quorate_io::programs::search_path().unwrap_or_default();
        let beside = self.path.parent().map(Path::to_owned);
        let tool = find_program(Path::new(name), beside.into_iter().chain(search_dirs(&on_path)));
        let etcd = self.path.display();
        let missing =
            || bad_config_refusal(format!("a restore needs {name}; put it beside {etcd}"));
        Ok(command_without_settings(&tool.ok_or_else(missing)?))
    }

    /// The version of the binary.
    pub fn version(&self) -> EtcdVersion {
        self.release.version
    }

    /// That version with its patch level.
    pub fn release(&self) -> EtcdRelease {
        self.release
    }

    /// Starts etcd. Its output goes directly to the node's log file and not through a pipe, because
    /// etcd outlives a killed `quorate node` and would end when it writes to a broken pipe.
    /// `notify` is the socket on which it reports that it is ready.
    ///
    /// # Errors
    ///
    /// [`StartRefusal`] if the configuration cannot be written as flags, or the process cannot be
    /// started.
    pub fn start(
        &self,
        home: &NodeHome,
        config: &NodeConfig,
        notify: Option<&Path>,
    ) -> Result<Child, StartRefusal> {
        let log = open_log(home)
            .map_err(|e| bad_config_refusal(format!("{}: {e}", home.log_path().display())))?;
        let errors = log.try_clone().map_err(|e| bad_config_refusal(e.to_string()))?;
        let mut command = self.command(config)?;
        let processors =
            super::plain_text::go_processors(self.version(), &config.listen_client_urls);
        command.envs(processors.map(|it| ("GOMAXPROCS", it.to_string())));
        // The program may be Quorate under the name `etcd`, and the upkeep is then the reconciler's.
        command.env(crate::settings::END_NO_SPACE_VARIABLE, "false");
        // In its own process group, Ctrl-C in a terminal does not reach etcd directly. `quorate
        // node` receives it and sends SIGTERM to etcd once.
        command.process_group(0);
        if let Some((user, group)) = home.prepare_engine_user()? {
            command.uid(user).gid(group);
        }
        if let Some(socket) = notify {
            command.env(notify::SOCKET_VARIABLE, socket);
        }
        command.stdout(log).stderr(errors).spawn().map_err(|e| {
            bad_config_refusal(format!("the engine {} cannot be run: {e}", self.path.display()))
        })
    }

    /// The command that runs etcd with this configuration. The process goes on running if the one
    /// that starts it ends.
    ///
    /// # Errors
    ///
    /// [`StartRefusal`] if the configuration cannot be written as flags.
    pub fn command(&self, config: &NodeConfig) -> Result<Command, StartRefusal> {
        let config = config.clone().for_upstream(Some(self.version().1));
        let flags = config.to_flags().map_err(|e| bad_config_refusal(e.to_string()))?;
        let given = |flag: &str| {
            let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
            config.extra.contains_key(name)
        };
        let own = default_flags(self.version()).iter().filter(|flag| !given(flag));
        let mut command = command_without_settings(&self.path);
        command.args(flags).args(own).stdin(Stdio::null()).kill_on_drop(false);
        Ok(command)
    }
}

fn bad_config_refusal(detail: String) -> StartRefusal {
    StartRefusal { kind: ExitKind::BadConfig, detail }
}

fn search_dirs(on_path: &OsString) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(on_path).chain(FALLBACK_DIRS.map(PathBuf::from))
}

/// The path of the program with this name. A name with a slash is already a path.
fn find_program(name: &Path, mut dirs: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        return Some(name.to_owned());
    }
    let is_executable = |path: &PathBuf| {
        let file = fs::metadata(path);
        file.is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    dirs.find_map(|dir| Some(dir.join(name)).filter(is_executable))
}

/// A command whose environment has no `ETCD_*` variable, because etcd refuses to start if a setting
/// is given both as a flag and as a variable. The variables of the service manager are removed too,
/// because it only accepts messages from this process.
fn command_without_settings(path: &Path) -> Command {
    let mut command = Command::from(quorate_io::programs::command(path));
    let is_inherited_setting = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("ETCD") || notify::MANAGER_VARIABLES.contains(&&*name)
    };
    for name in std::env::vars_os().map(|(name, _)| name).filter(is_inherited_setting) {
        command.env_remove(name);
    }
    command
}

fn open_log(home: &NodeHome) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(home.log_path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_is_searched_in_the_directories_and_a_path_is_used_as_it_is() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["none", "directory", "text", "first", "second"].map(|it| root.path().join(it));
        for dir in &dirs[1..] {
            fs::create_dir(dir).unwrap();
        }
        fs::create_dir(dirs[1].join("etcd")).unwrap();
        for (dir, mode) in [(2, 0o644), (3, 0o755), (4, 0o755)] {
            let file = dirs[dir].join("etcd");
            fs::write(&file, "").unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        }
        let found = |name: &str| find_program(Path::new(name), dirs.iter().cloned());
        assert_eq!(found("etcd"), Some(dirs[3].join("etcd")));
        assert_eq!(found("etcd3"), None);
        assert_eq!(found("./etcd"), Some("./etcd".into()));
    }
}
