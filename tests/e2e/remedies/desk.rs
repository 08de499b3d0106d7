//! The desk of somebody who is on call for one cluster: its status, and a shell with kubectl and the plugin.

use std::os::unix::fs::symlink;
use std::time::Duration;

use quorate_testkit::process::Ran;
use quorate_testkit::remedies::OnCall;
use quorate_testkit::remedies::table::Platform;
use quorate_testkit::report::{Problem, Remedy};
use quorate_testkit::wait::eventually;
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::PATIENCE;
use crate::people::plugin;
use crate::scenario::{CLUSTER, Scenario};

/// Keeps the questions for the status from loading the API server.
const PAUSE: Duration = Duration::from_secs(1);

/// Follows remedies. That blocks the test's thread, so the test needs `flavor = "multi_thread"`, with
/// which the scenario's watchers go on.
pub(crate) struct Desk<'a> {
    scenario: &'a Scenario,
    cluster: &'a str,
    /// The working directory, which also has the plugin.
    folder: TempDir,
    /// Whether the problems are those of `kubectl quorate status`, and not of the resource alone.
    asks_plugin: bool,
}

impl<'a> Desk<'a> {
    pub(crate) fn of(scenario: &'a Scenario) -> Desk<'a> {
        let folder = tempfile::tempdir().unwrap();
        symlink(env!("CARGO_BIN_EXE_quorate"), folder.path().join("kubectl-quorate")).unwrap();
        Desk { scenario, cluster: CLUSTER, folder, asks_plugin: false }
    }

    pub(crate) fn for_cluster(self, cluster: &'a str) -> Desk<'a> {
        Desk { cluster, ..self }
    }

    pub(crate) fn asking_plugin(self) -> Desk<'a> {
        Desk { asks_plugin: true, ..self }
    }

    /// See [`OnCall::run_remedy`].
    pub(crate) fn run_remedy(&self, reason: &str) -> Problem {
        self.on_call(|on_call| on_call.run_remedy(reason))
    }

    /// Follows a remedy that opens the resource, and applies a command of sed to each line of its spec.
    pub(crate) fn edit_spec(&self, reason: &str, sed_command: &str) -> Problem {
        let editor = format!("sed -i '/^spec:/,/^status:/ {{\n{sed_command}\n}}' \"$1\"");
        self.on_call(|on_call| on_call.edit_as_told(reason, &editor))
    }

    /// See [`OnCall::act_as_told`]. The remedy's command has to succeed, and `act` gets its output.
    pub(crate) fn act_as_told(&self, reason: &str, act: impl AsyncFnOnce(&Problem, String)) {
        self.on_call(|on_call| {
            on_call.act_as_told(reason, |problem, ran| {
                let output = ran.map_or_default(Ran::ok);
                Handle::current().block_on(act(problem, output));
            })
        });
    }

    /// See [`OnCall::answer_as_told`].
    pub(crate) fn answer_as_told(&self, reason: &str, answer: &str) -> Problem {
        self.on_call(|on_call| on_call.answer_as_told(reason, answer))
    }

    /// Runs the command of the remedy that has these words, and returns its output.
    pub(crate) fn run_printed(&self, problem: &Problem, words: &str) -> String {
        let mut commands = problem.remedies.iter().filter_map(|remedy| remedy.command.as_deref());
        let found = commands.find(|command| command.contains(words));
        self.run(found.unwrap_or_else(|| panic!("no command has {words}: {problem:#?}"))).ok()
    }

    /// Waits for a problem whose cause or one of whose remedies has these words.
    pub(crate) fn wait_for(&self, reason: &str, words: &str) -> Problem {
        let is_meant = |problem: &&Problem| {
            let is_in_remedy = problem.remedies.iter().any(|remedy| remedy.text.contains(words));
            problem.reason == reason && (problem.cause.contains(words) || is_in_remedy)
        };

        block_in_place(|| {
            eventually(reason, PATIENCE, || {
                std::thread::sleep(PAUSE);
                let problems = self.problems()?;
                problems.iter().find(is_meant).cloned().ok_or_else(|| format!("{problems:#?}"))
            })
        })
    }

    /// Runs kubectl in the scenario's namespace, and returns its output.
    pub(crate) fn kubectl(&self, arguments: &str) -> String {
        self.run(&format!("kubectl -n {} {arguments}", self.scenario.namespace)).ok()
    }

    /// Runs etcdctl as root. It is tried again, because a member refuses changes shortly after its start.
    pub(crate) fn etcdctl(&self, arguments: &str) -> String {
        self.etcdctl_until(arguments, |ran| ran.code == Some(0))
    }

    /// The same for a call that may be done although it fails.
    pub(crate) fn etcdctl_until(&self, arguments: &str, is_done: impl Fn(&Ran) -> bool) -> String {
        let namespace = &self.scenario.namespace;
        let line =
            format!("kubectl quorate etcdctl {} -n {namespace} -- {arguments}", self.cluster);

        eventually(arguments, PATIENCE, || {
            let ran = self.run(&line);
            if is_done(&ran) {
                return Ok(ran.stdout);
            }
            std::thread::sleep(PAUSE);
            Err(ran.text())
        })
    }

    /// Runs a script. As on a real desk, kubectl's own namespace is not that of the cluster.
    pub(crate) fn run(&self, script: &str) -> Ran {
        self.scenario.watch.note(script);

        let folder = self.folder.path().display();
        Ran::of("sh", &["-ec", &format!("cd '{folder}'; PATH='{folder}':$PATH; {script}")])
    }

    fn on_call(&self, follow: impl FnOnce(&OnCall<'_>) -> Problem) -> Problem {
        let on_call = OnCall {
            platform: Platform::Kubernetes,
            look: &|| self.problems(),
            shell: &|script| self.run(script),
        };
        block_in_place(|| follow(&on_call))
    }

    fn problems(&self) -> Result<Vec<Problem>, String> {
        if self.asks_plugin {
            let shown = plugin(self.scenario, &["status", self.cluster]);
            let text = String::from_utf8_lossy(&shown.stdout);
            return if text.is_empty() {
                Err(format!("{shown:?}"))
            } else {
                Ok(problems_in(&text))
            };
        }

        let object = Handle::current().block_on(self.scenario.object_of(self.cluster));
        let status = object.and_then(|object| object.status).ok_or("there is no status")?;
        serde_json::from_value(json!(status.problems)).map_err(|error| error.to_string())
    }
}

/// Reads the problems that the plugin prints. Its JSON is the resource, which lacks those that only a
/// reader can find.
fn problems_in(text: &str) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut cause = "";
    let mut remedies = Vec::<Remedy>::new();

    for line in text.lines() {
        let words = line.trim_start();
        if let Some(advice) = words.strip_prefix("remedy:") {
            remedies.push(Remedy { text: advice.trim().to_owned(), command: None });
        } else if let Some(last_line) = words.strip_prefix("runbook:") {
            let (runbook, reason) = last_line.trim().split_once(' ').expect("a reason");
            let (severity, cause) = cause.split_once(':').expect("a label");
            problems.push(Problem {
                reason: reason.trim_matches(['(', ')']).to_owned(),
                severity: severity.to_owned(),
                cause: cause.trim().to_owned(),
                remedies: std::mem::take(&mut remedies),
                runbook: runbook.to_owned(),
            });
        } else if let Some(remedy) = remedies.last_mut() {
            remedy.command = Some(words.to_owned());
        } else {
            cause = line;
        }
    }
    problems
}
