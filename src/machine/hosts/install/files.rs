//! The files of an installation: finds out which of them are missing or differ, and writes those.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_agent::home::tls_files::shared_ca_path;
use quorate_agent::install::{Change, SECRET_MODE, TEXT_MODE, add_program_and_unit, renewal};
use quorate_agent::paths::CLUSTER_FILE;
use quorate_agent::{BadInput, RunError};

use super::Installation;
use crate::machine::nodes::Engine;
use crate::machine::nodes::member_user::MEMBER_USER_VARIABLE;

/// The drop-in that names the engine. The agent remembers its engine too, but only in its home, and
/// a host that has lost its home must come back with the same engine.
const ENGINE_DROP_IN: &str = "/etc/systemd/system/quorate.service.d/engine.conf";
/// What precedes the engine's name or path in the drop-in.
const ENGINE_LINE_PREFIX: &str = "Environment=ENGINE_OPTION=--engine=";
/// The drop-in that names the members' user.
const USER_DROP_IN: &str = "/etc/systemd/system/quorate.service.d/member-user.conf";
const DROP_IN_HEADER: &str = "# Written by `quorate install`.\n[Service]\n";

/// The changes that the installation needs. The unit comes after all files that it depends on.
pub(crate) fn plan_changes(installation: &Installation) -> Result<Vec<Change>, RunError> {
    let homes_dir = installation.home.dir().parent().filter(|dir| !dir.is_dir());
    let mut changes = Vec::from_iter(homes_dir.map(|dir| Change::CreateDir(dir.to_owned())));

    if let Some(ca) = &installation.ca {
        let path = shared_ca_path(Path::new(CLUSTER_FILE), &installation.wanted.name);
        changes.extend(Change::write(path, ca.as_str(), SECRET_MODE));
    }
    changes.extend(Change::write(CLUSTER_FILE, installation.text.as_str(), TEXT_MODE));
    changes.extend(Change::write(ENGINE_DROP_IN, engine_drop_in(&installation.engine)?, TEXT_MODE));
    if let Some(user) = &installation.member_user {
        if user.existing.is_none() {
            changes.push(Change::CreateDefaultUser);
        }
        let text = format!("{DROP_IN_HEADER}Environment={MEMBER_USER_VARIABLE}={}\n", user.name);
        changes.extend(Change::write(USER_DROP_IN, text, TEXT_MODE));
    }

    if let Some(issuer) = &installation.kubeadm {
        let files = renewal::files(issuer).into_iter();
        changes.extend(files.filter_map(|(path, text)| Change::write(path, text, TEXT_MODE)));
    } else {
        let left =
            renewal::FILES.into_iter().filter(|path| Path::new(path).symlink_metadata().is_ok());
        changes.extend(left.map(Change::Remove));
    }

    add_program_and_unit(changes)
}

/// The engine that an earlier installation has set, as a value of `--engine`.
pub(super) fn installed_engine() -> Option<PathBuf> {
    let text = fs::read_to_string(ENGINE_DROP_IN).ok()?;
    text.lines().find_map(|line| line.strip_prefix(ENGINE_LINE_PREFIX)).map(PathBuf::from)
}

/// The members' user that an earlier installation has set.
pub(super) fn installed_member_user() -> Option<String> {
    let text = fs::read_to_string(USER_DROP_IN).ok()?;
    let prefix = format!("Environment={MEMBER_USER_VARIABLE}=");
    text.lines().find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
}

/// The text of [`ENGINE_DROP_IN`]. Refuses a path that systemd would split or expand.
fn engine_drop_in(engine: &Engine) -> Result<String, BadInput> {
    let is_plain =
        |character: char| character.is_alphanumeric() || "/._-+~@:=,".contains(character);
    let name = match engine {
        Engine::Embedded => Engine::EMBEDDED_NAME,
        Engine::Upstream(path) => {
            let text =
                path.to_str().filter(|text| path.is_absolute() && text.chars().all(is_plain));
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
