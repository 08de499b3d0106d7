//! Runs the commands of the status as they are printed.

use std::path::Path;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::Ran;
use quorate_testkit::quorate_binary;
use quorate_testkit::wait::{SOON, eventually};

/// Waits until a problem has a command with these words, and returns that command.
pub(crate) fn printed_command(cluster: &Cluster, words: &str) -> String {
    eventually(&format!("a remedy with `{words}`"), SOON, || {
        let (_, report) = cluster.try_status()?;
        let remedies = report.problems.into_iter().flat_map(|it| it.remedies);
        remedies.filter_map(|it| it.command).find(|it| it.contains(words)).ok_or(report.sentence)
    })
}

/// Runs a command in the shell of somebody who has installed `quorate`.
pub(crate) fn run_in_shell(command: &str) -> Ran {
    let directory = Path::new(quorate_binary()).parent().expect("a directory").display();
    Ran::of("sh", &["-ec", &format!("PATH='{directory}':$PATH; {command}")])
}
