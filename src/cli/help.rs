//! Groups the commands in `quorate --help` by task, because clap can only put them into one list.

use std::fmt::Write;

use clap::Command;

/// Each heading with the names of its commands, in the order in which they are shown.
const GROUPS: [(&str, &[&str]); 10] = [
    ("Run a cluster", &["init", "up", "plan", "down"]),
    ("See its state", &["status", "top", "ui", "list"]),
    ("On several hosts", &["install", "apply"]),
    ("On Kubernetes", &["operator", "kubectl", "crd"]),
    ("Repair", &["replace", "recover", "inspect", "aside"]),
    ("Back up and restore", &["backup", "snapshot"]),
    ("Certificates", &["cert", "create-ca", "rotate-ca", "check-certs"]),
    ("Move from etcd and back", &["adopt", "release", "promote", "hand-over"]),
    ("Run members yourself", &["node", "render", "convert"]),
    ("Other", &["bench", "completions", "help"]),
];

/// Returns `quorate` with a help that lists its commands under the headings of [`GROUPS`].
pub(super) fn with_groups(quorate: Command) -> Command {
    // Building adds the command `help`. It also fixes the program's name in each usage, so only a
    // copy is built.
    let mut built = quorate.clone();
    built.build();
    let header = built.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        let list = render_list(&built, names);
        let _ = writeln!(template, "{header}{heading}:{header:#}\n{list}");
    }
    let _ = write!(template, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    quorate.help_template(template)
}

/// Has clap lay out the named commands, so that their lines are styled and wrapped like all others.
fn render_list(quorate: &Command, names: &[&'static str]) -> String {
    let commands = names.iter().filter_map(|&name| {
        let about = quorate.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()))
    });
    let group = Command::new("group").disable_help_subcommand(true).subcommands(commands);
    group.help_template("{subcommands}").render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_shows_each_visible_command_exactly_once() {
        let mut quorate = with_groups(crate::cli::clap_command());
        quorate.build();
        let visible = quorate.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible: Vec<_> = visible.map(|it| it.get_name().to_owned()).collect();
        visible.sort_unstable();

        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.to_vec()).collect();
        grouped.sort_unstable();
        assert_eq!(grouped, visible, "each command belongs in one of GROUPS");

        let help = quorate.render_help().to_string();
        for name in visible {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name} in:\n{help}");
        }
    }
}
