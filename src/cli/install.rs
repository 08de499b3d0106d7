//! The command `quorate install`, which prints what `src/machine/hosts/install/` finds and changes on this
//! host.

use quorate_agent::cluster_file;
use quorate_agent::finding::Finding;
use quorate_agent::home::care_home;
use quorate_agent::install::{BackupKey, service};

use super::EXIT_BAD_INPUT;
use super::prelude::*;
use crate::access::show_finding;
use crate::external;
use crate::machine::hosts::install;

/// Check this host, and run its agent under systemd
///
/// For a cluster on several hosts: run it as root on each host, with the same file, in any order.
/// It copies this program to /usr/local/bin (unless it is /usr/bin/quorate) and the file to
/// /etc/quorate/cluster.yaml, creates /var/lib/quorate, and enables and starts quorate.service.
/// On a new host it also creates the user quorate, which the member runs as. The CA and the key of the
/// backups are copied from beside the file.
///
/// Before it changes anything, it checks the file, the ports, the disk, the other hosts and their
/// clocks, the CA, the password files, the key and the store of the backups, and looks
/// for an etcd that is there already.
///
/// With spec.external, the agent runs no member, and etcd is not restarted; see `quorate init --care`.
///
/// To upgrade, run the newer program's `install`. The node keeps running while its agent restarts.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate install -f cluster.yaml --check         only check, and show what would change\n  \
    quorate install -f cluster.yaml --engine etcd   install, with an upstream etcd\n  \
    ./quorate install                               upgrade to this program\n\n\
    Exit codes: 0 installed, or no check failed · 1 failed · 2 bad input or a failed check, \
    nothing changed")]
pub(crate) struct Args {
    /// The cluster file, with the addresses of all hosts
    #[arg(short, long, value_name = "FILE", default_value = quorate_agent::paths::CLUSTER_FILE)]
    file: PathBuf,
    /// The engine of the node: `embedded`, or an etcd binary by its path or its name on the PATH
    /// [default: the etcd that the file adopts, else the engine that is installed or ran last,
    /// else embedded]
    #[arg(long, value_name = "PATH")]
    engine: Option<PathBuf>,
    /// The user that the member runs as; a change restarts it [default: the user that it has, or on
    /// a new host quorate, unless the file adopts a cluster]
    #[arg(long, value_name = "USER")]
    member_user: Option<String>,
    /// Confirm that a copy of the backups' key is stored away from the hosts. A new key needs this, or
    /// a second recipient
    #[arg(long)]
    backup_key_is_copied: bool,
    /// Make the checks and show what would change, but change nothing
    #[arg(long)]
    check: bool,
    /// Treat what the checks find on this host as warnings. An invalid file is still refused
    #[arg(long)]
    force: bool,
}

pub(crate) fn run(args: Args) -> Result<ExitCode> {
    let loaded = cluster_file::read_spec(Some(&args.file))?;
    // The checks need root too, to read the home and to see the processes of other users.
    if !rustix::process::geteuid().is_root() {
        refuse!("only root can check and set up a host; use sudo");
    }
    let (mut findings, mut changes, home, agent) = if loaded.spec.spec.external.is_some() {
        if args.engine.is_some() || args.member_user.is_some() {
            refuse!("--engine and --member-user are for members that Quorate runs; leave them out");
        }
        service::check_systemd()?;
        let findings = block_on(external::install::check_host(&loaded.spec, loaded.source()))?;
        let (name, text) = (&loaded.spec.metadata.name, loaded.source().map_or("", |it| it.text));
        let changes = external::install::plan_changes(text)?;
        (findings, changes, care_home(name), format!("the agent of {name}"))
    } else {
        let found = &mut show_finding;
        let installation =
            block_on(install::check_input(&loaded, args.engine, args.member_user, found))?;
        service::check_systemd()?;
        let changes = install::plan_changes(&installation)?;
        let findings = block_on(install::check_host(&loaded.spec.spec, &installation))?;
        let nodes: Vec<_> = installation.own_nodes.iter().map(ToString::to_string).collect();
        let agent = format!("the agent of {} in {}", nodes.join(", "), installation.wanted.name);
        (findings, changes, installation.home, agent)
    };
    if let Some(key) = BackupKey::find(&loaded.spec.spec, &args.file) {
        findings.extend(key.check(&home, args.backup_key_is_copied));
        // A running agent follows the file at once, so the key has to be there first.
        changes.splice(..0, key.plan_change()?);
    }

    let findings: Vec<_> =
        findings.into_iter().map(|it| if args.force { it.tolerate() } else { it }).collect();
    for finding in &findings {
        eprintln!("{finding}");
    }
    if findings.iter().any(Finding::is_error) {
        eprintln!("note: nothing was changed; --force installs in spite of these errors");
        return Ok(ExitCode::from(EXIT_BAD_INPUT));
    }

    if args.check {
        print_lines(changes.iter().map(|it| format!("would {it}")));
        println!("would enable and start {agent}");
        return Ok(ExitCode::SUCCESS);
    }
    for change in &changes {
        println!("{change}");
        change.make().with_context(|| format!("cannot {change}"))?;
    }
    service::restart_agent(&home)?;
    println!("{agent} runs; see `quorate status` and `journalctl -u quorate`");
    println!("once the cluster is ready, use it with: quorate etcdctl -- endpoint health");
    Ok(ExitCode::SUCCESS)
}
