//! Whatever a release has stored still opens. `scripts/make-fixture.sh` has made an archive with each
//! release, and says what is in it.

use std::fs;
use std::path::Path;

use quorate::machine::hosts::HostObserver;
use quorate_agent::home::ClusterHome;
use quorate_testkit::home::Home;
use quorate_testkit::process::Ran;
use quorate_testkit::quorate_binary;
use quorate_testkit::spec::Addresses;
use quorate_testkit::up::Up;
use quorate_testkit::wait::{SOON, eventually};
use serde_json::Value;

/// Where the releases have run. Their cluster files name other files by this path.
const FORMER_DIR: &str = "/srv/fixture";
/// The commands that were run on the host, in the archive of a release that records them.
const COMMAND_LOG: &str = "host/commands.json";

/// An archive, unpacked into a test's directory.
struct Fixture {
    home: Home,
    /// The addresses that the members have in their data.
    addresses: Addresses,
}

impl Fixture {
    fn unpack(release: &str) -> Fixture {
        let network = u8::from_str_radix(&release[..2], 16).unwrap();
        let addresses = Addresses::claim_fixed([127, 52, network]);
        let fixture = Fixture { home: Home::new(), addresses };

        let archive = format!("{}/tests/fixtures/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let dir = fixture.home.dir().to_str().unwrap();
        Ran::of("tar", &["-xzf", &archive, "--no-same-owner", "-C", dir]).ok();
        for file in ["cluster.yaml", "care.yaml"].into_iter().filter(|file| fixture.has(file)) {
            fs::write(fixture.path(file), fixture.read(file).replace(FORMER_DIR, dir)).unwrap();
        }
        fixture
    }

    fn path(&self, name: &str) -> String {
        self.home.dir().join(name).display().to_string()
    }

    fn has(&self, name: &str) -> bool {
        self.home.dir().join(name).exists()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap().trim_end().to_owned()
    }

    /// Runs `quorate up` on a file and a home of the archive, and waits until it is ready.
    fn up(&self, file: &str, home: &str) -> Up {
        let dir = self.home.dir();
        let mut up = Up::start(&[], dir, Some(&dir.join(file)), &dir.join(home), &[]);
        up.wait_ready(SOON);
        up
    }

    /// Calls one member, as root if the cluster has users.
    fn etcdctl(&self, node: u8, args: &[&str]) -> Ran {
        self.etcdctl_as("root", node, args)
    }

    /// Calls one member with one of the certificates in the cluster's home, if it has any.
    fn etcdctl_as(&self, certificate: &str, node: u8, args: &[&str]) -> Ran {
        let dir = format!("home/tls/{certificate}");
        let scheme = if self.has(&dir) { "https" } else { "http" };
        let mut flags = vec![format!("--endpoints={scheme}://{}:12379", self.addresses.host(node))];
        if self.has(&dir) {
            for (flag, file) in [("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")] {
                flags.push(format!("--{flag}={}/{file}", self.path(&dir)));
            }
        }

        let mut all: Vec<&str> = flags.iter().map(String::as_str).collect();
        all.extend(args);
        Ran::with_env("etcdctl", &all, &[("ETCDCTL_API", "3")])
    }

    fn assert_member_has_all_keys(&self, node: u8) {
        let expected: Value = serde_json::from_str(&self.read("expected/keys.json")).unwrap();
        let answer = self.etcdctl(node, &["get", "/", "--prefix", "-w", "json"]).ok();
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!(answer["kvs"], expected["kvs"]);
        assert_eq!(answer["header"]["revision"], expected["header"]["revision"]);

        let before_deletion = self.read("expected/revision-before-deletion");
        let deleted = self.etcdctl(node, &["get", "/deleted", "--rev", &before_deletion]).ok();
        assert_eq!(deleted, "/deleted\nonce\n");
        let compacted = self.etcdctl(node, &["get", "/compacted", "--rev", "2"]).text();
        assert!(compacted.contains("has been compacted"), "{compacted}");

        let lease = self.read("expected/lease");
        let lease = self.etcdctl(node, &["lease", "timetolive", &lease, "--keys"]).ok();
        assert!(lease.contains("attached keys([/leased])"), "{lease}");
    }

    fn assert_user_has_its_rights(&self) {
        let login = format!("--user=clerk:{}", self.read("password"));
        let order = self.etcdctl_as("client", 1, &[&login, "get", "/orders/1"]).ok();
        assert_eq!(order, "/orders/1\npaid\n");

        let refusal = self.etcdctl_as("client", 1, &[&login, "get", "/leased"]).text();
        assert!(refusal.contains("permission denied"), "{refusal}");
    }

    /// Runs a subcommand of `quorate backup` on a store of the archive.
    fn backup(&self, store: &str, args: &[&str]) -> String {
        let store = format!("--store={}", self.path(store));
        let key = format!("--identity-file={}", self.path("backup.key"));
        quorate(&[&["backup"], args, &[&store, &key]].concat())
    }

    /// The records of the host are read without an agent, which would call the other hosts.
    fn assert_host_knows_its_cluster(&self) {
        let observer = HostObserver::open(ClusterHome::new(Path::new(&self.path("host")))).unwrap();
        assert_eq!(observer.spec().wanted.nodes.len(), 3);
        let founding = observer.home().read_record().unwrap().unwrap().record.founding.unwrap();

        let nodes = quorate(&["inspect", "--home", &self.path("host"), "-o", "json"]);
        let nodes: Value = serde_json::from_str(&nodes).unwrap();
        assert_eq!(nodes[0]["data"], "holds", "{nodes}");
        assert_eq!(nodes[0]["log"]["cluster"], founding.cluster.unwrap().to_string());

        let commands = observer.home().read_commands().unwrap();
        let has_apply = commands.0.iter().any(|past| past.command.starts_with("apply"));
        assert_eq!(has_apply, self.has(COMMAND_LOG), "{commands:?}");
    }
}

fn quorate(args: &[&str]) -> String {
    Ran::of(quorate_binary(), args).ok()
}

/// Opens all that is in the archive of a release, which has to have these optional parts.
fn opens_whole(release: &str, parts: &[&str]) {
    let fixture = Fixture::unpack(release);
    for part in ["password", "backups", "host", "care", COMMAND_LOG] {
        assert_eq!(fixture.has(part), parts.contains(&part), "{part}");
    }

    // These come first, because the backup job of this release will write to the store.
    if fixture.has("backups") {
        let snapshot = fixture.path("snapshot.db");
        quorate(&["snapshot", "restore", &snapshot, "--data-dir", &fixture.path("new")]);

        fixture.backup("backups", &["verify"]);
        let before_deletion = fixture.read("expected/revision-before-deletion");
        assert!(fixture.backup("backups", &["get", "/leased"]).contains("held"));
        let deleted = fixture.backup("backups", &["get", "/deleted", "--at", &before_deletion]);
        assert!(deleted.contains("once"), "{deleted}");
    }
    if fixture.has("host") {
        fixture.assert_host_knows_its_cluster();
    }

    let _up = fixture.up("cluster.yaml", "home");
    assert_eq!(
        fixture.etcdctl(1, &["member", "list"]).ok().trim_end(),
        fixture.read("expected/members")
    );
    for node in 1..=3 {
        fixture.assert_member_has_all_keys(node);
    }
    if fixture.has("password") {
        fixture.assert_user_has_its_rights();
    }

    // Both jobs go on in the timelines of the former release.
    let _agent = fixture.has("care").then(|| fixture.up("care.yaml", "care"));
    fixture.etcdctl(1, &["put", "/later", "written"]).ok();
    for store in ["backups", "care-backups"].into_iter().filter(|store| fixture.has(store)) {
        eventually("the new key in the backups", SOON, || {
            let keys = fixture.backup(store, &["get", "/l", "--prefix", "--timeline", "1"]);
            if keys.contains("written") && keys.contains("held") { Ok(()) } else { Err(keys) }
        });
    }
}

#[test]
fn the_data_of_the_first_0_1_opens_whole() {
    opens_whole("fe5edd1", &[]);
}

#[test]
fn the_data_of_the_later_0_1_opens_whole() {
    opens_whole("6491164", &["password", "backups", "host"]);
}

#[test]
fn the_data_of_0_2_opens_whole() {
    opens_whole("28e71fb", &["password", "backups", "host"]);
}

#[test]
fn the_data_of_0_3_opens_whole() {
    opens_whole("d93a304", &["password", "backups", "host"]);
}

#[test]
fn the_data_of_0_4_opens_whole() {
    opens_whole("42450b37", &["password", "backups", "host", "care"]);
}

#[test]
fn the_data_of_0_5_opens_whole() {
    opens_whole("7f667db8", &["password", "backups", "host", "care", COMMAND_LOG]);
}
