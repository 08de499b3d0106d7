//! A cluster of `scripts/with-kind.sh`. Its machines are containers, which are broken through the
//! container engine.

use std::process::Command;

use super::{Provider, output_of};

/// Defines `each_rule COMMAND`, which runs a command for each firewall rule that cuts a machine off.
///
/// Disconnecting the container from its network would also take its routes, and it could come back
/// with another address. Where the network has IPv6, a kubelet uses that to reach the API server.
const EACH_RULE: &str = r#"
    set -e
    each_rule() {
        for program in iptables $(ip -6 -o address show eth0 scope global | sed 's/.*/ip6tables/;q'); do
            "$1" "$program -w -t mangle" "PREROUTING -i eth0 -j DROP"
            "$1" "$program -w -t mangle" "POSTROUTING -o eth0 -j DROP"
        done
    }
    insert() { $1 -I $2; }
    delete() { while $1 -C $2 2>/dev/null; do $1 -D $2; done; }
"#;

pub(super) struct Kind {
    pub(super) cluster: String,
    /// The program with which kind has made the containers: docker, nerdctl or podman.
    pub(super) engine: String,
}

impl Kind {
    fn engine(&self, arguments: &[&str]) -> String {
        output_of(Command::new(&self.engine).args(arguments))
    }
}

impl Provider for Kind {
    fn machines(&self) -> [String; 3] {
        ["", "2", "3"].map(|number| format!("{}-worker{number}", self.cluster))
    }

    fn storage_class(&self) -> &'static str {
        "standard"
    }

    fn load_image(&self, archive: &str) {
        let mut kind = Command::new("kind");
        kind.args(["load", "image-archive", archive, "--name", &self.cluster]);
        output_of(kind.args(["--nodes", &self.machines().join(",")]));
    }

    fn shell(&self, machine: &str, script: &str) -> Command {
        let mut command = Command::new(&self.engine);
        command.args(["exec", "--interactive", machine, "sh", "-c", script]);
        command
    }

    fn cut_off(&self, machine: &str) {
        self.run(machine, &format!("{EACH_RULE} each_rule insert"));
    }

    fn freeze(&self, machine: &str) {
        self.engine(&["pause", machine]);
    }

    fn lose(&self, machine: &str) {
        // The files of a stopped container cannot be reached, so the volumes are deleted first, when
        // nobody can hear of it any more. The rest of the disk stays, because a new kubelet could
        // not join by itself.
        let paths = "jsonpath={.items[*].spec.local.path} {.items[*].spec.hostPath.path}";
        let paths = output_of(Command::new("kubectl").args(["get", "pv", "-o", paths]));
        self.cut_off(machine);
        // An attempt fails if a member creates a file meanwhile.
        self.run(machine, &format!("for _ in 1 2 3 4 5; do rm -rf {paths} && exit; done; exit 1"));
        // A Node that registers again gets another range of addresses. With the former configuration
        // it would be ready at once, and give pods old addresses until kindnet has written a new one.
        self.run(machine, "rm -f /etc/cni/net.d/10-kindnet.conflist");
        self.engine(&["stop", "-t", "0", machine]);
    }

    fn repair(&self, machine: &str) {
        match self.engine(&["container", "inspect", "-f", "{{.State.Status}}", machine]).trim() {
            "running" => self.run(machine, &format!("{EACH_RULE} each_rule delete")),
            "paused" => self.engine(&["unpause", machine]),
            _ => self.engine(&["start", machine]),
        };
    }
}
