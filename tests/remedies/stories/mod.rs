//! Provokes the problems that one machine and several hosts have in common, and follows their remedies.
//!
//! `tests/scenarios/` and `tests/hosts/` both include this folder. Each supplies a [`Site`], and the
//! function `on_site`, which tells a story on a new one.

mod backups;
mod engines;
mod members;
mod moves;
mod outages;
mod security;

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use quorate_testkit::changed_etcd::install;
use quorate_testkit::member::Engine;
use quorate_testkit::process::{Process, Ran};
use quorate_testkit::remedies::OnCall;
use quorate_testkit::remedies::table::Platform;
use quorate_testkit::report::{Problem, Report};
use quorate_testkit::spec::Spec;
use quorate_testkit::wait::{SOON, eventually};

use super::site::on_site;

/// Where a cluster of processes runs, and the terminal of the person who looks after it.
pub(crate) trait Site {
    fn platform(&self) -> Platform;

    /// A directory that the test and all nodes share.
    fn shared_dir(&self) -> &Path;

    /// An address that no node has, at which the test can run another cluster or member.
    fn spare_address(&self) -> String;

    /// A spec with the nodes etcd1 and so on.
    fn spec_of(&self, count: u8) -> Spec;

    /// The cluster file with these further lines below `spec:`.
    fn file(&self, spec: &Spec, fields: &[&str]) -> String {
        spec.yaml_with(fields)
    }

    /// Saves the file for all nodes of the spec, and starts the reconcilers that do not run yet.
    fn start_with(&self, spec: &Spec, fields: &[&str], variables: &[(&str, &str)]);

    /// Saves this as the cluster file of every reconciler.
    fn save(&self, file: &str);

    /// Puts a file in force in a cluster that has a quorum.
    fn change(&self, file: &str) {
        self.save(file);
    }

    /// Stops the reconcilers and the members.
    fn stop(&self);

    /// Deletes all that the stopped cluster has stored.
    fn delete_homes(&self);

    /// The home of a node, as the test sees it.
    fn node_home(&self, node: &str) -> PathBuf;

    /// The same as the node itself sees it.
    fn node_home_from_inside(&self, node: &str) -> PathBuf {
        self.node_home(node)
    }

    /// The process that serves for a node.
    fn engine_of(&self, node: &str) -> Process;

    /// Kills a node, and changes its home before a reconciler can start it again.
    fn kill_and_change(&self, node: &str, change: &dyn Fn(&Path));

    /// Runs `quorate` with these words on the cluster.
    fn command(&self, words: &str) -> Ran;

    /// Runs a script in the person's terminal.
    fn terminal(&self, script: &str) -> Ran;

    /// Starts a cluster, and waits for the reconciler. Otherwise the status would first say to start one.
    fn start(&self, spec: &Spec, fields: &[&str]) {
        self.start_with(spec, fields, &[]);
        self.wait_until("the reconciler", &|report| report.up.is_some());
    }

    /// Starts a cluster, and waits until it is healthy.
    fn start_healthy(&self, spec: &Spec, fields: &[&str]) {
        self.start(spec, fields);
        self.wait_until_healthy(spec);
    }

    fn report(&self) -> Result<Report, String> {
        let ran = self.command("status -o json");
        serde_json::from_str(&ran.stdout).map_err(|_| ran.text())
    }

    /// Waits until the status passes a test.
    fn wait_until(&self, what: &str, test: &dyn Fn(&Report) -> bool) -> Report {
        let look = || {
            let report = self.report()?;
            if test(&report) { Ok(report) } else { Err(format!("{report:#?}")) }
        };
        eventually(what, SOON, || look().inspect_err(|_| sleep(Duration::from_secs(1))))
    }

    /// A problem may be out of sight for a moment, so each story also requires this in the end.
    fn wait_until_healthy(&self, spec: &Spec) -> Report {
        let voters = u64::try_from(spec.nodes.len()).ok();
        self.wait_until("a healthy cluster", &|report| {
            report.verdict == "healthy" && report.healthy == voters
        })
    }

    /// Has `act` done by the person who is on call here.
    fn on_call(&self, act: &mut dyn FnMut(&OnCall<'_>)) {
        let look = || Ok(self.report()?.problems);
        let shell = |script: &str| self.terminal(script);
        act(&OnCall { platform: self.platform(), look: &look, shell: &shell });
    }

    /// See [`OnCall::run_remedy`].
    fn run_remedy(&self, reason: &str) {
        self.on_call(&mut |person| drop(person.run_remedy(reason)));
    }

    /// Opens the editor that the remedy names, and leaves it with this text in the file.
    fn edit_as_told(&self, reason: &str, file: &str) {
        let editor = format!("cat >\"$1\" <<'END'\n{file}END\n");
        self.on_call(&mut |person| drop(person.edit_as_told(reason, &editor)));
    }

    /// See [`OnCall::act_as_told`]. A command of the remedy may report a fault, but must not fail.
    fn act_as_told(&self, reason: &str, act: &mut dyn FnMut(&Problem)) {
        self.on_call(&mut |person| {
            person.act_as_told(reason, |problem, ran| {
                let works = ran.as_ref().is_none_or(|ran| matches!(ran.code, Some(0 | 3 | 4)));
                assert!(works, "the command of the remedy has failed: {ran:#?}");
                act(problem);
            });
        });
    }

    /// See [`OnCall::answer_as_told`].
    fn answer_as_told(&self, reason: &str, answer: &str) {
        self.on_call(&mut |person| drop(person.answer_as_told(reason, answer)));
    }

    /// Runs the later remedy of a problem whose command has these words. It has to succeed.
    fn run_later_remedy(&self, problem: &Problem, words: &str) {
        let command = problem.commands().into_iter().find(|command| command.contains(words));
        self.terminal(command.unwrap_or_else(|| panic!("no `{words}` in {problem:#?}"))).ok();
    }
}

/// The arguments of `up` for an engine. An upstream etcd is started by the script `etcd` in the shared
/// directory, which a story can replace. For a member, that first reads the script `fault`, if there is one.
pub(crate) fn engine_arguments(engine: Engine, shared_dir: &Path) -> Vec<String> {
    if engine == Engine::Embedded {
        return Vec::new();
    }

    install_etcd(shared_dir);
    vec![format!("--engine={}/etcd", shared_dir.display())]
}

fn install_etcd(shared_dir: &Path) {
    let fault = shared_dir.join("fault");
    let fault = fault.display();
    let script = format!(
        r#"case "$*" in */etcd[1-9]/data*) [ ! -e {fault} ] || . {fault} ;; esac
        exec {} "$@""#,
        Engine::Etcd.program()
    );
    install(&shared_dir.join("etcd"), &script);
}
