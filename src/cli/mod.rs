//! The `quorate` command line: parses the arguments and calls the module of the chosen command.
//!
//! Each command has a module of its own. The decisions about members are not made here, but in
//! `crates/plan/src/` and `crates/node/src/`, and the loop of `up` is in `src/local/run/`.
//!
//! All commands use the same exit codes. `docs/exit-codes.md` lists them.

#[macro_use]
mod print;

mod adopt;
mod agent;
mod apply;
mod as_member;
mod aside;
mod backup;
mod bench;
mod cert;
mod check_certs;
mod cluster_args;
mod cluster_command;
mod completions;
mod convert;
mod copy_self;
mod crd;
mod create_ca;
mod down;
mod etcd;
mod given_options;
mod help;
mod init;
mod init_care;
mod init_kubeadm;
mod inspect;
mod install;
mod kubectl;
mod kubectl_status;
mod list;
mod log_queue;
mod logging;
mod man_pages;
mod moves;
mod node;
mod operator;
mod plan;
mod recover;
mod release;
mod render;
mod replace;
mod rotate_ca;
mod screen;
mod snapshot;
mod status;
mod tls_args;
mod top;
mod ui;
mod up;
mod user_args;
#[cfg(test)]
mod verdicts;
mod view;

use std::ffi::OsString;
use std::io::{IsTerminal, stdin};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_cluster::render::caller::ERROR_PREFIX;

use crate::access::AccessError;
use crate::access::homes::{known_clusters, next_command};
pub(crate) use crate::local::BadInput;
use crate::local::RunError;
use crate::local::finding::Finding;
use crate::local::home::ClusterHomeError;

/// The version with its commit, as it is shown to people.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILT_FROM_COMMIT"), ")");

/// The exit code for invalid input. The command has started and changed nothing.
pub(crate) const EXIT_BAD_INPUT: u8 = 2;

/// The exit code of `status` if the cluster serves requests but is not in its desired state, of
/// `bench` if some operations failed, and of `top` if something is not counted.
pub(crate) const EXIT_DEGRADED: u8 = 3;
/// The exit code of `status` if no quorum answers, and of `bench` if no operation succeeded.
pub(crate) const EXIT_NO_QUORUM: u8 = 4;
/// The exit code of `up` and `down` if another `quorate up` manages the same cluster. That process
/// holds a lock in the cluster's home directory.
pub(crate) const EXIT_HOME_LOCKED: u8 = 5;

/// The command line. The first line of its help is the description in `Cargo.toml`.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = VERSION, about, long_about = None, propagate_version = true)]
#[command(
    after_help = "Start here:\n  quorate up                      three nodes on loopback\n  \
    quorate init                    write a first cluster.yaml, with comments\n  \
    quorate up -f cluster.yaml      the cluster a file describes\n  \
    quorate status                  its state and the next step\n  \
    quorate ui                      the same, live in a browser"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Declares the commands. Each is a module with `Args` and `run`, below its heading in `quorate --help`.
macro_rules! commands {
    ($($heading:literal { $($(#[$attribute:meta])? $name:ident: $($module:ident)::+),* $(,)? })*) => {
        #[derive(Debug, Subcommand)]
        enum Command {
            $($($(#[$attribute])? $name($($module)::+::Args),)*)*
        }

        impl Command {
            /// Each heading with the names of its variants.
            const GROUPS: &[(&str, &[&str])] = &[$(($heading, &[$(stringify!($name)),*])),*];

            fn run(self) -> anyhow::Result<ExitCode> {
                match self {
                    $($(Command::$name(args) => $($module)::+::run(args),)*)*
                }
            }
        }
    };
}

commands! {
    "Run a cluster" { Init: init, Up: up, Plan: plan, Down: down }
    "See its state" { Status: status, Top: top, Ui: ui, List: list }
    "On several hosts" { Install: install, Apply: apply }
    "On Kubernetes" { Operator: operator, Kubectl: kubectl, Crd: crd }
    "Repair" { Replace: replace, Recover: recover, Inspect: inspect, Aside: aside }
    "Back up and restore" { Backup: backup, Snapshot: snapshot }
    "Certificates" { Cert: cert, CreateCa: create_ca, RotateCa: rotate_ca, CheckCerts: check_certs }
    "Move from etcd and back" {
        Adopt: adopt, Release: release, Promote: moves::promote, HandOver: moves::hand_over,
    }
    "Run members yourself" { Node: node, Render: render, Convert: convert }
    "Other" {
        Bench: bench,
        Completions: completions,
        #[command(hide = true)] AsMember: as_member,
        #[command(hide = true)] CopySelf: copy_self,
        #[command(hide = true)] ManPages: man_pages,
    }
}

/// Runs the command that `args` name and returns its exit code. The first argument is the name by
/// which the program was called.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    quorate_io::version::set_commit(env!("BUILT_FROM_COMMIT"));
    quorate_node::home::set_member_command(as_member::command);
    let code = parse_and_run(args);
    match print::flush_stdout() {
        Ok(()) => code,
        Err(error) => {
            eprintln!("error: cannot write to standard output: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Parses `args` and runs the command. Prints the error if either of them fails.
fn parse_and_run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<_> = args.into_iter().collect();
    let is_etcd = etcd::is_called_as_etcd(&args);
    let args = if is_etcd {
        if etcd::wants_version(&args) {
            print!("{}", etcd::version_text());
            return ExitCode::SUCCESS;
        }
        etcd::to_node_args(args)
    } else if args.get(1).is_some_and(|it| it == "node") {
        etcd::with_long_help_flag(args)
    } else {
        args
    };
    let mut cli = match parse(&args) {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { EXIT_BAD_INPUT } else { 0 };
            if code == 0 || !node::log_parse_error_as_json(&args, is_etcd, &error) {
                let text = || etcd::find_parse_error(&args).as_ref().unwrap_or(&error).render();
                match is_etcd {
                    true if code == 0 => print!("{}", text()),
                    true => eprint!("{}", text()),
                    // Printing fails only if the terminal is closed, and then that failure cannot
                    // be printed either.
                    false => drop(error.print()),
                }
            }
            return ExitCode::from(code);
        }
    };
    if let Command::Node(node) = &mut cli.command {
        node.is_etcd = is_etcd;
    }
    cli.command.run().unwrap_or_else(|error| {
        let refusal = error.downcast_ref().filter(|it| AccessError::is_bad_input(it));
        let run_error = match error.downcast_ref() {
            Some(AccessError::Run(it)) => Some(&**it),
            _ => error.downcast_ref(),
        };
        let (line, code) = match (error.downcast_ref(), run_error) {
            (Some(BadInput(line)), _) | (_, Some(RunError::BadInput(BadInput(line)))) => {
                (line.clone(), EXIT_BAD_INPUT)
            }
            (_, Some(RunError::AddressInUse(member))) => {
                (up::describe_address_in_use(member), EXIT_BAD_INPUT)
            }
            (_, Some(RunError::Home(held @ ClusterHomeError::Held { .. }))) => {
                (held.to_string(), EXIT_HOME_LOCKED)
            }
            _ => refusal.map_or((format!("{error:#}"), 1), |it| (it.to_string(), EXIT_BAD_INPUT)),
        };
        eprintln!("{ERROR_PREFIX}{line}");
        ExitCode::from(code)
    })
}

fn print_finding(finding: Finding) {
    eprintln!("{finding}");
}

fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    if !kubectl::is_called_as_plugin(args) {
        // clap returns the help as an error. Only then are the groups laid out, so that a member
        // does not spend time and memory on them.
        return Cli::try_parse_from(args).map_err(|error| {
            help::with_groups(clap_command()).try_get_matches_from(args).err().unwrap_or(error)
        });
    }
    // The usage should show what the user types, and not the name of the link.
    let args =
        std::iter::once(OsString::from("kubectl quorate")).chain(args.iter().skip(1).cloned());
    kubectl::Args::try_parse_from(args).map(|it| Cli { command: Command::Kubectl(it) })
}

/// All commands and options as clap's data structure, from which shell completions are generated.
pub(crate) fn clap_command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// Has the user type the cluster's name, where a yes is given too easily. `whereabouts` are those of the cluster.
fn confirm_by_name(name: &str, whereabouts: &str) -> anyhow::Result<bool> {
    if !stdin().is_terminal() {
        return Err(BadInput("nobody can be asked here; say yes with -y".to_owned()).into());
    }
    eprint!("Type the cluster's name to go on{whereabouts}: ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    let is_confirmed = answer.trim() == name;
    if !is_confirmed {
        println!("nothing was changed");
    }
    Ok(is_confirmed)
}

/// Asks the user a yes-or-no question on the terminal, and returns whether the answer was `y`, `Y`
/// or `yes`.
///
/// `is_terminal` tells whether standard input is a terminal. If it is not, nobody can answer, and
/// the result is a [`BadInput`] error.
pub(crate) fn confirm(question: &str, is_terminal: bool) -> anyhow::Result<bool> {
    if !is_terminal {
        return Err(
            BadInput(format!("{question} Nobody can be asked here; say yes with -y")).into()
        );
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
