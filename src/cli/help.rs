//! Groups the commands in `quorate --help` by task, because clap can only put them into one list.

use std::fmt::Write;

use clap::Command;

/// Returns `quorate` with a help that lists its commands under their headings.
pub(super) fn with_groups(quorate: Command) -> Command {
    // Building adds the command `help`. It also fixes the program's name in each usage, so only a
    // copy is built.
    let mut built = quorate.clone();
    built.build();
    let header = built.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, variants) in super::Command::GROUPS {
        let help = (*heading == "Other").then_some(&"Help");
        let list = render_list(&built, variants.iter().chain(help).copied());
        let _ = writeln!(template, "{header}{heading}:{header:#}\n{list}");
    }
    let _ = write!(template, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    quorate.help_template(template)
}

/// Has clap lay out the commands of these variants, so that their lines are styled and wrapped like all others.
fn render_list<'a>(quorate: &Command, variants: impl Iterator<Item = &'a str>) -> String {
    let commands = variants.filter_map(|variant| {
        let is_meant = |it: &&Command| it.get_name().replace('-', "").eq_ignore_ascii_case(variant);
        quorate.get_subcommands().find(is_meant).cloned()
    });
    // clap would sort them by their positions among all commands.
    let commands = commands.enumerate().map(|(position, it)| it.display_order(position));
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
        let visible: Vec<_> = visible.map(|it| it.get_name().to_owned()).collect();
        let help = quorate.render_help().to_string();
        for name in visible {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name} in:\n{help}");
        }
    }
}
