//! Slow links and slow disks for the hosts of a lab. The links need root.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use tempfile::TempPath;

use crate::built::{c_program, preload_library};
use crate::namespaces::shell;

/// A packet from one host to another passes two links, so a round trip takes 300 ms.
const LINK_MICROS: &str = "75000";

/// Links that exist until this is dropped.
#[derive(Debug)]
pub struct Distance {
    carrier: Arc<TempPath>,
    slow_disk: Arc<TempPath>,
    links: Vec<Child>,
}

impl Distance {
    #[allow(clippy::new_without_default, reason = "it runs a compiler")]
    pub fn new() -> Distance {
        Distance {
            carrier: c_program("slow_link"),
            slow_disk: preload_library("slow_disk"),
            links: Vec::new(),
        }
    }

    /// Creates the bridge `far`, and a slow link from it to the bridge `near`.
    pub fn add_bridge(&mut self, far: &str, near: &str) {
        let mut command = Command::new(&**self.carrier);
        command
            .args([&format!("{far}-a"), &format!("{far}-b"), LINK_MICROS])
            .stdout(Stdio::piped());
        let mut link = command.spawn().expect("the link starts");
        let mut lines = BufReader::new(link.stdout.take().expect("a pipe")).lines();
        self.links.push(link);
        assert_eq!(
            lines.next().and_then(Result::ok).as_deref(),
            Some("ready"),
            "it needs /dev/net/tun"
        );
        shell(&format!(
            "ip link add {far} up type bridge
            ip link set {far}-a up master {far}
            ip link set {far}-b up master {near}"
        ));
    }

    /// The value of `LD_PRELOAD` with which each fsync takes 100 ms. An upstream etcd does not use the C library.
    pub fn slow_disk(&self) -> &Path {
        &self.slow_disk
    }
}

impl Drop for Distance {
    fn drop(&mut self) {
        for link in &mut self.links {
            // It may have ended by itself.
            let _ = link.kill().and_then(|()| link.wait());
        }
    }
}
