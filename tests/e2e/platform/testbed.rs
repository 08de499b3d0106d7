//! The testbed of `tests/testbed`, which has a command for each fault.

use std::process::Command;

use super::{Provider, output_of};

pub(super) struct Testbed {
    /// The path of `testbed`.
    pub(super) program: String,
}

impl Testbed {
    /// The testbed's commands take the number of a machine.
    fn command(&self, words: &[&str], machine: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).arg(machine.trim_start_matches("node-"));
        command
    }
}

impl Provider for Testbed {
    fn machines(&self) -> [String; 3] {
        [1, 2, 3].map(|number| format!("node-{number}"))
    }

    fn storage_class(&self) -> &'static str {
        "local"
    }

    fn load_image(&self, archive: &str) {
        output_of(Command::new(&self.program).args(["load-image", archive]));
    }

    fn shell(&self, machine: &str, script: &str) -> Command {
        let mut command = self.command(&["node", "exec"], machine);
        command.args(["sh", "-c", script]);
        command
    }

    fn cut_off(&self, machine: &str) {
        output_of(&mut self.command(&["partition"], machine));
    }

    fn freeze(&self, machine: &str) {
        output_of(&mut self.command(&["node", "freeze"], machine));
    }

    fn lose(&self, machine: &str) {
        output_of(&mut self.command(&["node", "kill"], machine));
    }

    fn repair(&self, machine: &str) {
        // The other two commands refuse a lost machine until it has been started.
        output_of(&mut self.command(&["node", "start"], machine));
        output_of(&mut self.command(&["node", "thaw"], machine));
        output_of(&mut self.command(&["heal"], machine));
    }
}
