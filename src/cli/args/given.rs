//! Tells the options on the command line from those whose values come from variables.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, Error, Id};

/// The options on the command line. It has to be flattened into a struct as its first field, because
/// clap removes each option from the matches when it fills that option's field.
#[derive(Debug)]
pub(in crate::cli) struct GivenOptions(Vec<Id>);

impl GivenOptions {
    /// Whether the option of the field with this name was given.
    pub(in crate::cli) fn contains(&self, field: &str) -> bool {
        self.0.iter().any(|id| id == field)
    }
}

impl clap::FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<GivenOptions, Error> {
        let is_given =
            |id: &&Id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine);
        Ok(GivenOptions(matches.ids().filter(is_given).cloned().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.0.extend(GivenOptions::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl clap::Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
