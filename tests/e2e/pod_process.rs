//! A process in a pod of a scenario. It can be reached only by root, and only if the pods share
//! the kernel of the test.

use std::fs;

use k8s_openapi::api::core::v1::Pod;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) struct PodProcess {
    pid: Pid,
    container_id: String,
}

impl PodProcess {
    /// The process with this argument in the pod's first container.
    pub(crate) fn find(pod: &Pod, argument: &str) -> Option<PodProcess> {
        let container = pod.status.as_ref()?.container_statuses.as_ref()?.first()?;
        let container_id = container.container_id.as_ref()?.split_once("://")?.1;
        fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let process = PodProcess { pid, container_id: container_id.to_owned() };
            let has_argument = process.read("cmdline").split('\0').any(|it| it == argument);
            (has_argument && process.is_alive()).then_some(process)
        })
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(format!("/proc/{}/{file}", self.pid)).unwrap_or_default()
    }

    /// A later process with the same ID is not in the container's control group.
    fn is_alive(&self) -> bool {
        self.read("cgroup").contains(&self.container_id)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        assert!(self.is_alive(), "the process has ended");
        kill_process(self.pid, signal).expect("the process can be signalled");
    }

    /// The most memory that it has held.
    pub(crate) fn peak_mib(&self) -> f64 {
        self.mib("VmHWM:")
    }

    /// A figure of its memory, by its name in `/proc/PID/status`.
    pub(crate) fn mib(&self, name: &str) -> f64 {
        let status = self.read("status");
        let line = status.lines().find_map(|it| it.strip_prefix(name)).expect("it runs");
        line.trim_end_matches("kB").trim().parse::<f64>().expect("a number") / 1024.0
    }

    pub(crate) fn has_open_file_of(&self, min_bytes: u64) -> bool {
        let files = fs::read_dir(format!("/proc/{}/fd", self.pid)).expect("it runs");
        files.flatten().any(|it| fs::metadata(it.path()).is_ok_and(|it| it.len() >= min_bytes))
    }
}
