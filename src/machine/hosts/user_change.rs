//! Lets a member be restarted as another user only once that user is known to be able to run it.

use quorate_agent::home::read_config;

use super::agent::HostAgent;
use crate::machine::nodes::member_user::{explain_ignored_user, find_refusal};

impl HostAgent {
    /// Decides whether the members may get the requested user now, and returns why not.
    pub(super) fn check_user_change(&self) -> Option<String> {
        let user = self.options.member_user?;
        let mut homes = self.observer.source.lock().nodes.homes();
        homes.retain(|(_, home)| self.observer.source.lock().nodes.has_other_user(home));

        let refusal = if user.is_root() {
            None
        } else {
            homes.iter().find_map(|(node, home)| {
                let why = match read_config(home) {
                    Ok(Some(config)) => {
                        find_refusal(user, &self.options.engine, &config, self.observer.home.dir())?
                    }
                    Ok(None) => {
                        "its config.env is missing, so its files and ports are unknown".to_owned()
                    }
                    Err(why) => why,
                };
                Some(format!("{node} keeps its user for now: {why}"))
            })
        };

        self.observer.source.lock().nodes.may_change_user = !homes.is_empty() && refusal.is_none();
        refusal
    }

    /// The warnings for members on which the requested user has no effect.
    pub(super) fn describe_ignored_user(&self) -> Vec<String> {
        let Some(user) = self.options.member_user else { return Vec::new() };
        let nodes = self.observer.home.nodes().unwrap_or_default();
        let homes = nodes.iter().map(|node| self.observer.home.node_home(node));
        homes.filter_map(|home| explain_ignored_user(&home, user)).collect()
    }
}
