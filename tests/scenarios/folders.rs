//! One step off the usual path: another folder, a copied home, a deleted one. Nothing is founded
//! twice, and each command that is printed does what is said of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::etcdctl::etcdctl;
use quorate_testkit::files::{copy_dir, delete_dir};
use quorate_testkit::home::Home;
use quorate_testkit::known_homes::HOMES;
use quorate_testkit::member::Engine;
use quorate_testkit::process::{Process, Ran, Signal, all_of};
use quorate_testkit::spec::{Addresses, Spec};
use quorate_testkit::up::Up;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::{on_both_engines, quorate_binary};

on_both_engines![
    a_cluster_is_found_from_any_folder_and_each_printed_command_does_what_it_says,
    a_home_that_is_deleted_or_made_anew_is_left_alone_and_its_members_can_be_ended,
];

/// A cluster of one whose commands are typed as a person types them, without `--home`.
struct Desk {
    home: Home,
    spec: Spec,
    /// `quorate up` on the test's file and engine.
    up_line: String,
    _addresses: Addresses,
}

impl Desk {
    fn new(engine: Engine, folders: &[&str]) -> Desk {
        let addresses = Addresses::claim();
        let (home, spec) = (Home::new(), Spec::of(1, &addresses));
        spec.write(&home.manifest());
        for folder in folders {
            fs::create_dir(home.dir().join(folder)).unwrap();
        }
        let up_line = format!("quorate up -f ../cluster.yaml {}", engine.up_arguments().join(" "));
        Desk { home, spec, up_line, _addresses: addresses }
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.home.dir().join(name)
    }

    /// Where `up` makes a home in this folder.
    fn home_in(&self, folder: &str) -> PathBuf {
        self.folder(folder).join(".quorate").join(&self.spec.name)
    }

    /// A line as a shell runs it there, with the program under test on its path.
    fn shell(&self, folder: &str, line: &str) -> Command {
        let programs = Path::new(quorate_binary()).parent().unwrap();
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec {line}")])
            .env("PATH", format!("{}:{path}", programs.display()))
            .env(HOMES, self.home.dir().join("homes"))
            .current_dir(self.folder(folder));
        command
    }

    fn start(&self, folder: &str, line: &str) -> Up {
        Up::of(self.shell(folder, line), self.home.dir())
    }

    /// An `up` that is ready.
    fn up(&self, folder: &str) -> Up {
        let mut up = self.start(folder, &self.up_line);
        up.wait_ready(SOON);
        up
    }

    fn run(&self, folder: &str, line: &str) -> Ran {
        let output = self.shell(folder, &format!("timeout 120 {line}")).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        Ran { code: output.status.code(), stdout, stderr }
    }

    /// The engine and what else runs of the only node.
    fn processes(&self) -> Vec<Process> {
        let mut all = all_of(&self.home.dir().join("one"));
        all.retain(|it| it.is_alive() && is_of_node(*it));
        all.sort_by_key(|it| it.pid);
        all
    }

    fn etcdctl(&self, args: &[&str]) -> String {
        eventually(&format!("etcdctl {args:?}"), SOON, || {
            let ran = etcdctl(3, &self.spec.endpoints(), args);
            if ran.code == Some(0) { Ok(ran.stdout) } else { Err(ran.text()) }
        })
    }

    #[track_caller]
    fn still_greets(&self) {
        assert_eq!(self.etcdctl(&["get", "greeting", "--print-value-only"]).trim(), "hello");
    }
}

fn is_of_node(process: Process) -> bool {
    let arguments = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let arguments = String::from_utf8_lossy(&arguments).into_owned();
    ["--node-home", "--data-dir"].iter().any(|it| arguments.contains(it))
}

/// The command that a text tells a person to type next.
#[track_caller]
fn told(text: &str, before: &str) -> String {
    let (_, after) =
        text.rsplit_once(before).unwrap_or_else(|| panic!("no {before:?} in:\n{text}"));
    after.lines().next().unwrap().to_owned()
}

fn interrupted(mut up: Up) -> String {
    up.signal(Signal::INT);
    assert_eq!(up.wait(SOON).code(), Some(0), "{}", up.text());
    up.text()
}

fn a_cluster_is_found_from_any_folder_and_each_printed_command_does_what_it_says(engine: Engine) {
    let desk = Desk::new(engine, &["one", "it's another"]);
    let mut first = desk.up("one");
    desk.etcdctl(&["put", "greeting", "hello"]);
    let running = desk.processes();
    assert!(!running.is_empty());
    // As when the terminal is closed.
    first.kill_9();

    let up = desk.up("it's another");
    assert_eq!(desk.processes(), running, "the member was adopted as it ran");
    assert!(!desk.folder("it's another").join(".quorate").exists(), "a second home was made");
    assert_eq!(desk.run("it's another", "quorate status").code, Some(0));
    let listed = desk.run("it's another", "quorate list -o json").ok();
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let home = desk.home_in("one");
    let is_it = |row: &&serde_json::Value| row["home"].as_str().map(Path::new) == Some(&home);
    let row = listed.as_array().unwrap().iter().find(is_it).expect("it is listed");
    assert_eq!((row["state"].as_str(), &row["cluster"]), (Some("running"), &"scenario".into()));

    let command = told(&interrupted(up), "again with: ");
    let mut up = desk.start("it's another", &command);
    up.wait_ready(SOON);
    desk.still_greets();
    up.kill_9();
    for folder in ["one", "it's another"] {
        let down = desk.run(folder, "quorate down -f ../cluster.yaml").ok();
        assert_eq!(desk.processes(), [], "{down}");
        let mut up = desk.start(folder, &told(&down, "again with: "));
        up.wait_ready(SOON);
        desk.still_greets();
        up.kill_9();
    }
    desk.run("one", "quorate down").ok();

    // A copy of the home, as of a whole folder.
    let copy = desk.home_in("it's another");
    copy_dir(&desk.folder("one").join(".quorate"), &desk.folder("it's another").join(".quorate"));
    let doubt = desk.run("it's another", &desk.up_line);
    assert_eq!(doubt.code, Some(2), "{doubt:#?}");
    assert!(doubt.stderr.contains(home.to_str().unwrap()), "{doubt:#?}");
    let chosen = format!("{} --home \"{}\"", desk.up_line, copy.display());
    let mut up = desk.start("it's another", &chosen);
    up.wait_ready(SOON);
    desk.still_greets();
    let refused = desk.run("one", &desk.up_line);
    assert_eq!(refused.code, Some(2), "{refused:#?}");
    assert!(refused.stderr.contains("is a copy of"), "{refused:#?}");
    up.kill_9();
    desk.run("one", &told(&refused.stderr, "stop them first: ")).ok();
    assert_eq!(all_of(&copy), []);
}

fn a_home_that_is_deleted_or_made_anew_is_left_alone_and_its_members_can_be_ended(engine: Engine) {
    let desk = Desk::new(engine, &["one"]);
    let mut up = desk.up("one");
    let homes = desk.folder("one").join(".quorate");
    delete_dir(&homes);
    assert_eq!(up.wait(SOON).code(), Some(1), "{}", up.text());
    let left = desk.processes();
    assert!(!left.is_empty() && !homes.exists(), "{}", up.text());
    assert!(left.iter().any(|it| up.text().contains(&it.pid.to_string())), "{}", up.text());
    let again = desk.run("one", &desk.up_line);
    assert_eq!(again.code, Some(2), "{again:#?}");
    assert!(!homes.exists(), "a home was made: {again:#?}");
    let ended = desk.run("one", &told(&again.stderr, "end it with: ")).ok();
    assert_eq!(desk.processes(), [], "{ended}");

    // The home is made anew by a second `up` while the first one does not look.
    let mut first = desk.up("one");
    first.signal(Signal::STOP);
    desk.processes().into_iter().for_each(Process::kill_9);
    delete_dir(&homes);
    let second = desk.up("one");
    let (members, running) = (desk.etcdctl(&["member", "list"]), desk.processes());
    first.signal(Signal::CONT);
    assert_eq!(first.wait(SOON).code(), Some(1), "{}", first.text());
    assert!(first.text().contains("made anew"), "{}", first.text());
    assert_eq!((desk.etcdctl(&["member", "list"]), desk.processes()), (members, running));
    interrupted(second);
    assert_eq!(desk.processes(), []);
}
