//! Runs a test once more in namespaces of its own, where its lab is built.

use std::env;
use std::path::PathBuf;

use quorate_testkit::home::Home;
use quorate_testkit::member::Engine;
use quorate_testkit::namespaces::{
    MACHINE, assert_on_own_machine, can_run, printed_by, shell, test_in,
};
use quorate_testkit::{skip_outside_ci, test_name};

use crate::lab::Lab;

/// The directory of the lab. It is set only for the process inside.
const LAB_VARIABLE: &str = "QUORATE_LAB_INSIDE";

/// Tells the story of the calling test in a lab. A test can call this only once.
pub(crate) fn in_lab(engine: Engine, story: impl FnOnce(&Lab)) {
    if let Some(lab) = lab_of_this_process(engine) {
        story(&lab);
    } else if is_possible() {
        print!("{}", run_apart(&test_name(), &[]));
    }
}

/// Builds the lab, if this process was started for one.
pub(crate) fn lab_of_this_process(engine: Engine) -> Option<Lab> {
    let dir = PathBuf::from(env::var_os(LAB_VARIABLE)?);
    // The lab's addresses may be somebody's in the machine's own network.
    assert_on_own_machine();
    // The empty /run keeps the machine's systemd out of the agents' reach. The bridge has a fixed
    // hardware address because it would otherwise take that of a port, and lose it with the port.
    shell(
        "mount -t tmpfs lab /run
         ip link set lo up
         ip link add switch address 02:00:00:00:00:01 type bridge
         ip address add 192.168.2.1/24 dev switch
         ip link set switch up",
    );
    Some(Lab::new(dir, engine))
}

/// Runs a test in a new lab, and returns what it printed. Panics with that if it fails.
pub(crate) fn run_apart(test: &str, variables: &[(&str, String)]) -> String {
    let home = Home::new();
    let mut command = test_in(MACHINE, test);
    command.env(LAB_VARIABLE, home.dir()).env("TMPDIR", home.dir());
    // A proxy of the machine cannot be reached from the lab.
    command.envs([("NO_PROXY", "*"), ("no_proxy", "*")]);
    printed_by(command.envs(variables.iter().cloned()))
}

/// Whether this machine can build a lab. If not, the calling test is reported as skipped.
pub(crate) fn is_possible() -> bool {
    let probe = "ip link add switch type bridge
                 ip link add port type veth peer name eth0
                 iptables -w -A INPUT -p tcp --dport 2378 -j DROP";
    let is_possible = can_run(MACHINE, probe);
    if !is_possible {
        skip_outside_ci("a lab needs root, namespaces and a kernel with a packet filter");
    }
    is_possible
}
