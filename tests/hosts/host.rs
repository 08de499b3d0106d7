//! One machine of a lab: its power, disk, network, clock and processes.
//!
//! Each boot makes new namespaces, so a host sees only its own processes and its own `/var/lib`,
//! and no connection survives a loss of power.

use std::cell::{Cell, RefCell};
use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use quorate_cluster::Delays;
use quorate_testkit::disks::power::{Power, SYNC_MICROS};
use quorate_testkit::disks::undo::{Loss, take_away};
use quorate_testkit::files::copy_dir;
pub(crate) use quorate_testkit::files::delete_dir_if_exists;
use quorate_testkit::known_homes::HOMES;
use quorate_testkit::member::Engine;
use quorate_testkit::namespaces::{MACHINE, shell};
use quorate_testkit::process::{Process, Ran, Signal, arguments};
use quorate_testkit::wait::{SOON, eventually};

use crate::lab::CLUSTER;

/// The first process of a host. It mounts the disk, and then reaps orphans as any init does.
const INIT: &str = r#"mount --bind "$1/var" /var/lib
    mount --bind "$1/etc" "$2"
    ip link set lo up
    echo booted
    while :; do sleep 3600; done"#;

/// The address of the host with this number: 192.168.2.210 for the first.
pub(crate) fn address_of(number: u8) -> String {
    format!("192.168.2.{}", 209 + number)
}

/// A machine, which is off at first.
pub(crate) struct Host {
    /// The node that the usual cluster file puts on it.
    pub(crate) name: String,
    /// What [`address_of`] makes its address from. A change takes effect at the next boot.
    pub(crate) number: Cell<u8>,
    pub(crate) lab_dir: PathBuf,
    /// The bridge that it is plugged into.
    pub(crate) bridge: RefCell<String>,
    /// What its agent is given besides the cluster file.
    pub(crate) up_arguments: RefCell<Vec<String>>,
    /// The environment of its agent.
    pub(crate) variables: RefCell<Vec<(&'static str, PathBuf)>>,
    /// The delays of the agents and commands that start on it.
    pub(crate) delays: Cell<Delays>,
    /// While it is on, the `unshare` that holds it and its first process.
    running: RefCell<Option<(Child, Process)>>,
    first_pid: Arc<AtomicI32>,
}

impl Host {
    pub(crate) fn new(lab_dir: &Path, number: u8, engine: Engine) -> Host {
        let host = Host {
            name: format!("etcd{number}"),
            number: Cell::new(number),
            lab_dir: lab_dir.to_owned(),
            bridge: RefCell::new("switch".to_owned()),
            up_arguments: RefCell::new(engine.up_arguments()),
            variables: RefCell::default(),
            delays: Cell::default(),
            first_pid: Arc::default(),
            running: RefCell::default(),
        };
        host.wipe();
        host
    }

    pub(crate) fn address(&self) -> String {
        address_of(self.number.get())
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}:2379", self.address())
    }

    /// A path in the directory that the lab keeps for this host.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.lab_dir.join(&self.name).join(name)
    }

    /// All that the host stores: `etc` with the cluster file, and `var`, which is its `/var/lib`.
    pub(crate) fn disk(&self) -> PathBuf {
        self.path("disk")
    }

    pub(crate) fn home(&self) -> PathBuf {
        self.disk().join("var/quorate").join(CLUSTER)
    }

    pub(crate) fn node_home(&self) -> PathBuf {
        self.home().join(&self.name)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.node_home().join("data")
    }

    /// Turns the host off and empties its disk.
    pub(crate) fn wipe(&self) {
        self.power_off();
        delete_dir_if_exists(&self.disk());
        self.forget_journals();
        for name in ["etc", "var"] {
            fs::create_dir_all(self.disk().join(name)).unwrap();
        }
    }

    /// Copies a directory of the disk as a snapshot would, at one moment.
    pub(crate) fn back_up(&self, dir: &Path) {
        self.signal_all(Signal::STOP);
        // A thread finishes its system call before it stops, so a file may still be renamed.
        eventually("a copy of the disk", SOON, || {
            delete_dir_if_exists(&self.path("backup"));
            let status = Command::new("cp").arg("-a").arg(dir).arg(self.path("backup")).status();
            status.unwrap().success().then_some(()).ok_or("cp has failed")
        });
        self.signal_all(Signal::CONT);
    }

    /// Turns the host off and puts back what [`Host::back_up`] has copied.
    pub(crate) fn restore(&self, dir: &Path) {
        self.power_off();
        delete_dir_if_exists(dir);
        copy_dir(&self.path("backup"), dir);
        self.forget_journals();
    }

    pub(crate) fn is_on(&self) -> bool {
        self.running.borrow().is_some()
    }

    /// Turns the host on, without an agent.
    pub(crate) fn power_on(&self) {
        self.power_on_without_address();
        self.add_address();
    }

    pub(crate) fn power_on_without_address(&self) {
        assert!(!self.is_on(), "{} is on already", self.name);
        let mut command = Command::new("unshare");
        command.args(["--fork", "--kill-child"]).args(MACHINE).args(["sh", "-ec", INIT, "init"]);
        command.arg(self.disk()).arg(self.lab_dir.join("etc"));
        let mut holder = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "booted\n", "{:?}", holder.wait_with_output());
        let init = children_of(&holder)[0];
        *self.running.borrow_mut() = Some((holder, init));
        self.first_pid.store(init.pid, Ordering::Relaxed);
        // The hardware address follows from the IP address, so that no ARP cache is ever stale.
        let (port, number, pid) = (&self.name, self.number.get(), init.pid);
        let peer = format!("name eth0 address 02:00:00:00:01:{number:02x} netns {pid}");
        shell(&format!(
            "ip link add {port} up master {} type veth peer {peer}",
            self.bridge.borrow()
        ));
    }

    pub(crate) fn add_address(&self) {
        self.shell(&format!("ip address add {}/24 dev eth0; ip link set eth0 up", self.address()));
    }

    /// Ends all processes at once. The other hosts are not told that its connections are gone.
    pub(crate) fn power_off(&self) {
        self.signal_all(Signal::STOP);
        let Some((mut holder, init)) = self.running.take() else { return };
        self.first_pid.store(0, Ordering::Relaxed);
        shell(&format!("ip link delete {}", self.name));
        init.signal(Signal::KILL);
        holder.wait().unwrap();
    }

    /// Gives the host a clock of its own and, with Quorate's engine, a disk that can lose what was
    /// not synced. An upstream etcd makes its system calls without the C library.
    pub(crate) fn use_shim(&self, power: &Power, engine: Engine) {
        fs::create_dir(self.path("clocks")).unwrap();
        fs::write(self.path("clocks/up"), [0; 8]).unwrap();
        fs::hard_link(self.path("clocks/up"), self.path("clocks").join(&self.name)).unwrap();
        let mut variables = self.variables.borrow_mut();
        variables.extend([("LD_PRELOAD", power.shim().into()), ("PL_CLOCKS", self.path("clocks"))]);
        if engine == Engine::Embedded {
            // The shim makes hard links, so its journals have to be on the mount of the data.
            variables.push(("PL_UNDOS", "/var/lib/undo".into()));
            variables.push(("PL_SYNC_MICROS", SYNC_MICROS.into()));
        }
    }

    /// Turns the host off and takes back what its node has not synced. The shim does not follow
    /// the agent's own files.
    pub(crate) fn lose_power(&self, loss: Loss) {
        self.power_off();
        let undo = self.disk().join("var/undo").join(&self.name);
        if undo.join("journal-0000").exists() {
            take_away(&self.node_home(), &undo, loss);
        }
    }

    fn forget_journals(&self) {
        delete_dir_if_exists(&self.disk().join("var/undo"));
        fs::create_dir_all(self.disk().join("var/undo").join(&self.name)).unwrap();
    }

    /// Sets by how much the wall clock is wrong. Needs [`Host::use_shim`].
    pub(crate) fn set_clock(&self, offset_seconds: i64) {
        let file = OpenOptions::new().write(true).open(self.path("clocks/up")).unwrap();
        file.write_all_at(&(offset_seconds * 1_000_000_000).to_le_bytes(), 0).unwrap();
    }

    pub(crate) fn unplug(&self) {
        shell(&format!("ip link set {} nomaster", self.name));
    }

    pub(crate) fn plug_in(&self) {
        shell(&format!("ip link set {} master {}", self.name, self.bridge.borrow()));
    }

    /// Drops all packets between this host and the others. Clients still reach it.
    pub(crate) fn isolate(&self) {
        self.shell(
            "iptables -w -A INPUT -i eth0 ! -s 192.168.2.1 -j DROP
             iptables -w -A OUTPUT -o eth0 ! -d 192.168.2.1 -j DROP",
        );
    }

    pub(crate) fn close_port(&self, port: u16) {
        self.shell(&format!("iptables -w -A INPUT -i eth0 -p tcp --dport {port} -j DROP"));
    }

    pub(crate) fn open_firewall(&self) {
        self.shell("iptables -w -F");
    }

    /// The start of a command line that runs on this host.
    pub(crate) fn enter(&self) -> Command {
        let pid = self.running.borrow().as_ref().expect("the host is on").1.pid;
        let mut command = enter(pid);

        // A former release would refuse the delays that it does not know.
        let delays = self.delays.get();
        if delays != Delays::default() {
            command.env("QUORATE_TEST_DELAYS", serde_json::to_string(&delays).unwrap());
        }
        command
    }

    /// The pid of its first process, also after later boots; 0 while it is off.
    pub(crate) fn first_process(&self) -> Arc<AtomicI32> {
        Arc::clone(&self.first_pid)
    }

    /// Runs a program to its end, in the directory of the cluster file.
    pub(crate) fn run(&self, program: &Path, args: &[&str]) -> Ran {
        let mut command = self.enter();
        command.args(["timeout", "-k", "1", "120", "env", "-C"]).arg(self.lab_dir.join("etc"));
        let output = command.arg(program).args(args).output().unwrap();
        Ran {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    #[track_caller]
    pub(crate) fn shell(&self, script: &str) {
        self.run(Path::new("sh"), &["-ec", script]).ok();
    }

    /// The processes whose arguments pass the test, the oldest first.
    pub(crate) fn processes(&self, test: impl Fn(&[String]) -> bool) -> Vec<Process> {
        let running = self.running.borrow();
        let all = running.iter().flat_map(|(holder, _)| children_of(holder));
        all.filter(|process| test(&arguments(process.pid))).collect()
    }

    pub(crate) fn signal_all(&self, signal: Signal) {
        for process in self.processes(|_| true) {
            process.signal(signal);
        }
    }
}

/// The processes in the PID namespace that an `unshare` has made, the oldest first.
fn children_of(holder: &Child) -> Vec<Process> {
    let namespace = fs::read_link(format!("/proc/{}/ns/pid_for_children", holder.id())).unwrap();
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut processes: Vec<_> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok_and(|it| it == namespace))
        .filter_map(Process::of)
        .collect();
    processes.sort_by_key(|process| (process.started, process.pid));
    processes
}

/// The start of a command line that runs on the host of this process.
pub(crate) fn enter(pid: i32) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--net", "--mount", "--pid", "--target", &pid.to_string()]);
    command.env(HOMES, "/var/lib/quorate/homes").stdin(Stdio::null());
    command
}
