//! Chooses the user that the members of this host run as, and checks it.

use quorate_agent::BadInput;
use quorate_agent::finding::Finding;
use quorate_agent::home::{ClusterHome, is_host_home};
use quorate_agent::install::DEFAULT_USER;
use quorate_cluster::render;
use quorate_home::User;

use super::{Installation, files};
use crate::machine::hosts::HostSpec;
use crate::machine::nodes::member_user::{
    explain_ignored_user, find_refusal, find_user, require_user,
};

/// `nobody`, which stands in for a user that is yet to be created, because neither owns any file.
const STAND_IN: User = User { id: 65534, group_id: 65534 };

/// The user that the unit names for the members.
pub(super) struct MemberUser {
    pub(super) name: String,
    /// `None` if it has to be created.
    pub(super) existing: Option<User>,
}

/// `None` if the unit names no user, so that members keep the one that they have: on a host that was
/// installed without one, and in an adopted cluster.
pub(super) fn choose(
    requested: Option<String>,
    spec: &HostSpec,
    home: &ClusterHome,
) -> Result<Option<MemberUser>, BadInput> {
    let is_new = !is_host_home(home) && spec.adopted_cluster.is_none();
    let default = is_new.then(|| DEFAULT_USER.to_owned());
    let Some(name) = requested.or_else(files::installed_member_user).or(default) else {
        return Ok(None);
    };

    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-@".contains(character);
    if name.is_empty() || !name.chars().all(is_plain) {
        let fix = "name the user by its numeric ID";
        return Err(BadInput(format!("systemd would misread the user {name:?}; {fix}")));
    }

    let existing =
        if name == DEFAULT_USER { find_user(&name)? } else { Some(require_user(&name)?) };
    Ok(Some(MemberUser { name, existing }))
}

/// Checks that the user can run the engine, read the files of the settings, and listen on the ports.
pub(super) fn check(installation: &Installation) -> Option<Finding> {
    let user = installation.member_user.as_ref()?.existing.unwrap_or(STAND_IN);
    let mut homes = installation.own_nodes.iter().map(|node| installation.home.node_home(node));
    if let Some(why) = homes.find_map(|home| explain_ignored_user(&home, user)) {
        return Some(Finding::Warning(why));
    }
    if user.is_root() {
        return None;
    }

    let refusal = installation.own_nodes.iter().find_map(|node| {
        let config = render::node_config(&installation.wanted, &[], node, "");
        find_refusal(user, &installation.engine, &config, installation.home.dir())
    });
    refusal.map(Finding::Error)
}
