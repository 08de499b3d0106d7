//! Runs commands of `quorate` in pods, with `kubectl exec`.

use super::bed::upstream_image;
use super::scenario::Scenario;

/// Runs `quorate` in a pod with Quorate's image, and returns what it has printed.
pub(crate) fn run_in(it: &Scenario, pod: &str, args: &[&str]) -> String {
    try_run_in(it, pod, args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

/// As [`run_in`], but if the command fails, returns its output and its error message.
pub(crate) fn try_run_in(it: &Scenario, pod: &str, args: &[&str]) -> Result<String, String> {
    exec(it, pod, "/quorate", args)
}

/// As [`try_run_in`], in the pod of a member of either engine.
pub(crate) fn try_run_in_member(it: &Scenario, pod: &str, args: &[&str]) -> Result<String, String> {
    let program = if upstream_image().is_some() { "/quorate-bin/quorate" } else { "/quorate" };
    exec(it, pod, program, args)
}

/// Runs any program of a pod's image.
pub(crate) fn exec(
    it: &Scenario,
    pod: &str,
    program: &str,
    args: &[&str],
) -> Result<String, String> {
    let mut kubectl = std::process::Command::new("kubectl");
    kubectl.args(["-n", &it.namespace, "exec", pod, "--", program]).args(args);
    let done = kubectl.output().expect("kubectl runs");
    let output = String::from_utf8_lossy(&done.stdout).into_owned();
    if done.status.success() {
        Ok(output)
    } else {
        Err(output + &String::from_utf8_lossy(&done.stderr))
    }
}
