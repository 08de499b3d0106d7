//! Namespaces of this test's own: what it does to the network and to disks stays in them.

use std::env;

use quorate_testkit::disks::power::Power;
use quorate_testkit::namespaces::{can_run, test_in};
use quorate_testkit::{skip_outside_ci, test_name};

use crate::network;

/// There is no PID namespace, because the names of homes and the first seed follow from the pid.
const NAMESPACES: &[&str] = &["--net", "--mount"];

/// Set for the process inside.
const INSIDE: &str = "QUORATE_TORTURE_INSIDE";

/// Where this process is.
pub(crate) enum Apart {
    /// To go on, with the means that there are.
    Inside(Means),
    /// Another process has done it all.
    Done,
}

/// What this machine lets a test do.
#[derive(Clone, Debug)]
pub(crate) struct Means {
    /// The library that makes power fail, clocks step and connections tell whose they are.
    pub(crate) power: Power,
    /// Packets can be dropped.
    pub(crate) drops: bool,
    /// The network can be made slow.
    pub(crate) slows: bool,
    /// Small disks can be mounted.
    pub(crate) mounts: bool,
}

/// Runs the calling test once more, apart from everybody else, or goes on in there. Where that
/// cannot be, and where a part is missing, it says so; where nobody would read that, it fails. A
/// test that is ignored takes all the means that there are, any other can do without a slow network.
#[track_caller]
pub(crate) fn entered(is_ignored: bool) -> Apart {
    if env::var_os(INSIDE).is_some() {
        return Apart::Inside(means(network::is_up(), is_ignored));
    }
    if !can_run(NAMESPACES, "true") {
        skip_outside_ci("partitions, slow networks and full disks need root and namespaces");
        return Apart::Inside(means(false, is_ignored));
    }
    // The rounds may take hours, so their output is passed on as it comes.
    let status = test_in(NAMESPACES, &test_name()).env(INSIDE, "1").status().expect("setpriv runs");
    assert!(status.success(), "what ran apart has failed: {status}");
    Apart::Done
}

#[track_caller]
fn means(is_apart: bool, is_slow_needed: bool) -> Means {
    let drops = is_apart && network::can_drop();
    let slows = is_apart && network::can_slow();
    if is_apart && !drops {
        skip_outside_ci("partitions need iptables, and a kernel with a packet filter");
    }
    if is_apart && !slows && is_slow_needed {
        skip_outside_ci("slow networks need tc, and a kernel with `tbf`");
    }
    Means { power: Power::new(), drops, slows, mounts: is_apart }
}
