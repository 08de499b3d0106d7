//! What the tests need from a Kubernetes besides its API: the names of its machines and of its
//! storage class, a way to load images, and faults.

mod kind;
mod testbed;

use std::process::{Command, Stdio};
use std::sync::Arc;

use super::bed::variable;

/// A Kubernetes that was made for the tests.
///
/// A machine is named as its Node is, which is also its label `kubernetes.io/hostname`.
pub(crate) trait Provider: Send + Sync {
    /// The machines that run pods. Each is a zone of its own, by `topology.kubernetes.io/zone`.
    /// DNS and the control plane run on none of them.
    fn machines(&self) -> [String; 3];

    /// The default storage class. Its volumes are directories on the machine of their first pod.
    fn storage_class(&self) -> &'static str;

    /// Loads an archive of an image into all machines.
    fn load_image(&self, archive: &str);

    /// A command that runs a script as root, with the files and processes of a machine.
    fn shell(&self, machine: &str, script: &str) -> Command;

    /// Cuts a machine off from all others. Its processes go on.
    fn cut_off(&self, machine: &str);

    /// Hangs all processes of a machine.
    fn freeze(&self, machine: &str);

    /// Powers a machine off and destroys its volumes. Its Node stays.
    fn lose(&self, machine: &str);

    /// Undoes any of these faults, except for the loss of the volumes.
    fn repair(&self, machine: &str);

    /// Runs a script on a machine, and returns its output. Panics if it fails.
    fn run(&self, machine: &str, script: &str) -> String {
        output_of(&mut self.shell(machine, script))
    }
}

/// The platform that the environment names.
pub(crate) fn from_environment() -> Option<Arc<dyn Provider>> {
    if let Some(program) = variable("QUORATE_E2E_TESTBED") {
        return Some(Arc::new(testbed::Testbed { program }));
    }
    let (cluster, engine) = (variable("QUORATE_E2E_KIND")?, variable("QUORATE_E2E_KIND_ENGINE")?);
    Some(Arc::new(kind::Kind { cluster, engine }))
}

/// Runs a command, and returns its output. Panics if it fails.
fn output_of(command: &mut Command) -> String {
    let done = command.stdin(Stdio::null()).output();
    let done = done.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(done.status.success(), "{command:?}: {}", text(&done.stderr));
    text(&done.stdout)
}
