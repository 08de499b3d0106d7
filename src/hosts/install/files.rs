//! The files of an installation: finds out which of them are missing or differ, and writes those.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fmt, io};

use quorate_node::home::{create_dirs, replace_file};

use super::member_user::{DEFAULT_USER, create_default_user};
use super::{Installation, renewal};
use crate::local::member_user::MEMBER_USER_VARIABLE;
use crate::local::shared_files::create_public_dirs;
use crate::local::tls_files::shared_ca_path;
use crate::local::{BadInput, Engine, HOST_HOMES_DIR, RunError};

/// The cluster file that the unit names.
pub(crate) const CLUSTER_FILE: &str = "/etc/quorate/cluster.yaml";

const BINARY: &str = "/usr/local/bin/quorate";
const PACKAGED_BINARY: &str = "/usr/bin/quorate";
const UNIT: &str = "/etc/systemd/system/quorate.service";
const PACKAGED_UNIT: &str = "/usr/lib/systemd/system/quorate.service";
/// The unit as it is packaged, which starts [`PACKAGED_BINARY`].
const UNIT_TEXT: &str = include_str!("../../../deploy/quorate.service");

/// The drop-in that names the engine. The agent remembers its engine too, but only in its home, and
/// a host that has lost its home must come back with the same engine.
const ENGINE_DROP_IN: &str = "/etc/systemd/system/quorate.service.d/engine.conf";
/// What precedes the engine's name or path in the drop-in.
const ENGINE_LINE_PREFIX: &str = "Environment=ENGINE_OPTION=--engine=";
/// The drop-in that names the members' user. It sets a variable, which an earlier release ignores.
const USER_DROP_IN: &str = "/etc/systemd/system/quorate.service.d/member-user.conf";
const DROP_IN_HEADER: &str = "# Written by `quorate install`.\n[Service]\n";

const EXECUTABLE_MODE: u32 = 0o755;
const TEXT_MODE: u32 = 0o644;
pub(super) const SECRET_MODE: u32 = 0o600;

/// One change of the host.
pub(crate) enum Change {
    CreateDefaultUser,
    CreateDir(PathBuf),
    Write { path: PathBuf, content: Vec<u8>, mode: u32 },
    Remove(&'static str),
}

/// The changes that the installation needs. The unit comes after all files that it depends on.
pub(crate) fn plan_changes(installation: &Installation) -> Result<Vec<Change>, RunError> {
    let homes_dir = installation.home.dir().parent().filter(|it| !it.is_dir());
    let mut changes = Vec::from_iter(homes_dir.map(|it| Change::CreateDir(it.to_owned())));
    if let Some(ca) = &installation.ca {
        let path = shared_ca_path(Path::new(CLUSTER_FILE), &installation.wanted.name);
        changes.extend(Change::write(path, ca.as_str(), SECRET_MODE));
    }
    changes.extend(Change::write(CLUSTER_FILE, installation.text.as_str(), TEXT_MODE));
    changes.extend(Change::write(ENGINE_DROP_IN, engine_drop_in(&installation.engine)?, TEXT_MODE));
    if let Some(user) = &installation.member_user {
        changes.extend(user.existing.is_none().then_some(Change::CreateDefaultUser));
        let text = format!("{DROP_IN_HEADER}Environment={MEMBER_USER_VARIABLE}={}\n", user.name);
        changes.extend(Change::write(USER_DROP_IN, text, TEXT_MODE));
    }
    if let Some(issuer) = &installation.kubeadm {
        let files = renewal::files(issuer).into_iter();
        changes.extend(files.filter_map(|(path, text)| Change::write(path, text, TEXT_MODE)));
    } else {
        let left = renewal::FILES.into_iter().filter(|it| Path::new(it).symlink_metadata().is_ok());
        changes.extend(left.map(Change::Remove));
    }
    add_program_and_unit(changes)
}

/// The same for an agent of external members, whose file has this text.
pub(crate) fn plan_changes_for_care(text: &str) -> Result<Vec<Change>, RunError> {
    let homes_dir = Some(Path::new(HOST_HOMES_DIR)).filter(|it| !it.is_dir());
    let mut changes = Vec::from_iter(homes_dir.map(|it| Change::CreateDir(it.to_owned())));
    changes.extend(Change::write(CLUSTER_FILE, text, TEXT_MODE));
    add_program_and_unit(changes)
}

fn add_program_and_unit(mut changes: Vec<Change>) -> Result<Vec<Change>, RunError> {
    if !env::current_exe().is_ok_and(|it| it == Path::new(PACKAGED_BINARY)) {
        let program = fs::read("/proc/self/exe").map_err(|it| RunError::Failed {
            what: "cannot read this program".to_owned(),
            source: it.into(),
        })?;
        changes.extend(Change::write(BINARY, program, EXECUTABLE_MODE));
        changes.extend(Change::write(UNIT, UNIT_TEXT.replace(PACKAGED_BINARY, BINARY), TEXT_MODE));
    } else if !Path::new(PACKAGED_UNIT).exists() {
        changes.extend(Change::write(UNIT, UNIT_TEXT, TEXT_MODE));
    } else if fs::read_to_string(UNIT).is_ok_and(|it| it.contains(BINARY)) {
        // These are left from an installation without the package, and would hide its files.
        let leftovers = [UNIT, BINARY].into_iter().filter(|it| Path::new(it).exists());
        changes.extend(leftovers.map(Change::Remove));
    }
    Ok(changes)
}

/// The engine that an earlier installation has set, as a value of `--engine`.
pub(super) fn installed_engine() -> Option<PathBuf> {
    let text = fs::read_to_string(ENGINE_DROP_IN).ok()?;
    text.lines().find_map(|line| line.strip_prefix(ENGINE_LINE_PREFIX)).map(PathBuf::from)
}

/// The members' user that an earlier installation has set.
pub(super) fn installed_member_user() -> Option<String> {
    let (text, prefix) =
        (fs::read_to_string(USER_DROP_IN).ok()?, format!("Environment={MEMBER_USER_VARIABLE}="));
    text.lines().find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
}

/// The text of [`ENGINE_DROP_IN`]. Refuses a path that systemd would split or expand.
fn engine_drop_in(engine: &Engine) -> Result<String, BadInput> {
    let is_plain = |it: char| it.is_alphanumeric() || "/._-+~@:=,".contains(it);
    let name = match engine {
        Engine::Embedded => Engine::EMBEDDED_NAME,
        Engine::Upstream(path) => {
            let text = path.to_str().filter(|it| path.is_absolute() && it.chars().all(is_plain));
            text.ok_or_else(|| {
                BadInput(format!(
                    "{}: systemd would misread this path; move the engine to a plain one, such as \
                     /usr/local/bin/etcd",
                    path.display()
                ))
            })?
        }
    };
    Ok(format!("{DROP_IN_HEADER}{ENGINE_LINE_PREFIX}{name}\n"))
}

impl Change {
    /// The change that gives a file this content; `None` if it has it. An equal binary must not be
    /// written again, because its new modification time would make the agent restart its node.
    fn write(path: impl AsRef<Path>, content: impl Into<Vec<u8>>, mode: u32) -> Option<Change> {
        let (path, content) = (path.as_ref(), content.into());
        let owner_bits = mode & 0o700;
        let is_in_place = fs::read(path).is_ok_and(|it| it == content)
            && fs::metadata(path)
                .is_ok_and(|it| it.permissions().mode() & owner_bits == owner_bits);
        (!is_in_place).then(|| Change::Write { path: path.to_owned(), content, mode })
    }

    pub(crate) fn make(&self) -> io::Result<()> {
        match self {
            Change::CreateDefaultUser => create_default_user(),
            Change::CreateDir(path) => create_dirs(path),
            Change::Write { path, content, mode } => install_file(path, content, *mode),
            Change::Remove(path) => fs::remove_file(path),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::CreateDefaultUser => write!(f, "create the user {DEFAULT_USER}"),
            Change::CreateDir(path) => write!(f, "create {}", path.display()),
            Change::Write { path, .. } => write!(f, "write {}", path.display()),
            Change::Remove(path) => write!(f, "remove {path}"),
        }
    }
}

/// Writes a file under another name and renames it, so that nobody reads a part of it, and so that
/// a running program can be replaced. The file is durable when this returns.
fn install_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    create_public_dirs(path.parent().unwrap_or(path))?;
    replace_file(path, content, |file| file.set_permissions(Permissions::from_mode(mode)))
}
