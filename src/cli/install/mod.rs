//! The command `quorate install`, which checks one host of a cluster on several hosts, and sets up
//! its agent as a service of systemd.
//!
//! All checks come before the first change. Each change is atomic and is left out if it was made
//! before, so an interrupted installation is completed by running the command again.

mod certificates;
mod disk;
mod files;
mod finding;
mod other_hosts;
mod secrets;
mod systemd;
mod this_host;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use quorate_cluster::spec::SpecError;
use quorate_cluster::{NodeName, Wanted};
use quorate_io::tls::managed::{AUTHORITY_FILE, BundleName};

use self::finding::Finding;
use super::cluster_args::{self, LoadedSpec, SpecSource};
use super::null_fields::{self, FileUse};
use super::{BadInput, EXIT_BAD_INPUT, agent, checks};
use crate::hosts::{HostSpec, RunningEtcd, is_host_home};
use crate::local::home::ClusterHome;
use crate::local::tls_files::{read_shared_ca, shared_ca_path};
use crate::local::{Engine, network};

/// Check this host, and run its agent under systemd
///
/// For a cluster on several hosts: run it as root on each host, with the same file, in any order.
/// It copies this program to /usr/local/bin (unless it is /usr/bin/quorate) and the file to
/// /etc/quorate/cluster.yaml, creates /var/lib/quorate, and enables and starts quorate.service.
///
/// Before it changes anything, it checks the file, the ports, the disk, the other hosts and their
/// clocks, the CA, the password files, the key and the store of the backups, and looks
/// for an etcd that is there already.
///
/// To upgrade, run the newer program's `install`. The node keeps running while its agent restarts.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate install -f cluster.yaml --check         only check, and show what would change\n  \
    quorate install -f cluster.yaml --engine etcd   install, with an upstream etcd\n  \
    ./quorate install                               upgrade to this program\n\n\
    Exit codes: 0 installed, or no check failed · 1 failed · 2 bad input or a failed check, \
    nothing changed")]
pub(crate) struct Args {
    /// The cluster file, with the addresses of all hosts
    #[arg(short, long, value_name = "FILE", default_value = files::CLUSTER_FILE)]
    file: PathBuf,
    /// The engine of the node: `embedded`, or an etcd binary by its path or its name on the PATH
    /// [default: the etcd that the file adopts, else the engine that is installed or ran last,
    /// else embedded]
    #[arg(long, value_name = "PATH")]
    engine: Option<PathBuf>,
    /// Make the checks and show what would change, but change nothing
    #[arg(long)]
    check: bool,
    /// Treat what the checks find on this host as warnings. An invalid file is still refused
    #[arg(long)]
    force: bool,
}

/// What is to run on this host.
struct Installation {
    wanted: Wanted,
    /// The text of the cluster file, with its comments.
    text: String,
    /// The text of the CA file beside it, if there is one.
    ca: Option<String>,
    /// The nodes whose addresses belong to this machine; never empty.
    own_nodes: BTreeSet<NodeName>,
    home: ClusterHome,
    engine: Engine,
    /// The etcds that the agent will take over, each with its node.
    adopted: Vec<(NodeName, RunningEtcd)>,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let loaded = cluster_args::read_spec(Some(&args.file))?;
    // The checks need root too, to read the home and to see the processes of other users.
    if !rustix::process::geteuid().is_root() {
        return Err(BadInput("only root can check and set up a host; use sudo".to_owned()).into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let installation = runtime.block_on(check_input(&loaded, args.engine))?;
    systemd::check_usable()?;
    let changes = files::plan_changes(&installation)?;

    let mut findings = this_host::check(&installation)?;
    findings.extend(runtime.block_on(this_host::check_engine_upgrade(&installation)));
    findings.extend(disk::check(installation.home.dir()));
    findings.extend(runtime.block_on(other_hosts::check(&installation)));
    findings.extend(certificates::check(&loaded.spec.spec, &installation.home));
    findings.extend(runtime.block_on(certificates::check_ca(&loaded.spec.spec, &installation)));
    findings.extend(runtime.block_on(secrets::check(&loaded.spec.spec)));
    if args.force {
        findings = findings.into_iter().map(Finding::tolerate).collect();
    }
    for finding in &findings {
        eprintln!("{finding}");
    }
    if findings.iter().any(Finding::is_error) {
        eprintln!("note: nothing was changed; --force installs in spite of these errors");
        return Ok(ExitCode::from(EXIT_BAD_INPUT));
    }

    let nodes: Vec<_> = installation.own_nodes.iter().map(ToString::to_string).collect();
    let agent = format!("the agent of {} in {}", nodes.join(", "), installation.wanted.name);
    if args.check {
        for change in &changes {
            println!("would {change}");
        }
        println!("would enable and start {agent}");
        return Ok(ExitCode::SUCCESS);
    }
    for change in &changes {
        println!("{change}");
        change.make().with_context(|| format!("cannot {change}"))?;
    }
    systemd::restart_agent(&installation.home)?;
    println!("{agent} runs; see `quorate status` and `journalctl -u quorate`");
    Ok(ExitCode::SUCCESS)
}

/// Refuses a cluster file or an engine that the agent would refuse.
async fn check_input(
    loaded: &LoadedSpec<'_>,
    requested_engine: Option<PathBuf>,
) -> anyhow::Result<Installation> {
    let (spec, source) = (&loaded.spec, loaded.source());
    let home = agent::default_home(&spec.metadata.name);
    let (wanted, _) = cluster_args::resolve_spec(spec, source, home.read_record()?.as_ref())?;
    let own_nodes = find_own_nodes(&wanted, is_host_home(&home) || spec.spec.hosts.is_some())
        .map_err(|it| SpecSource::spec_error(source, it))?;
    agent::check_host_spec(spec, &wanted, source)?;
    null_fields::check(spec, source, &home, FileUse::Followed)?;
    let host_spec = HostSpec::new(spec).map_err(|it| SpecSource::spec_error(source, it))?;
    let adopted = find_etcds_to_adopt(&host_spec, &own_nodes, &home).await?;
    let adopted_engine = adopted.first().map(|it| it.1.service.program.clone());
    let requested_engine = requested_engine.or(adopted_engine).or_else(files::installed_engine);
    let engine = checks::choose_engine(&home, requested_engine.as_deref())
        .map_err(|error| BadInput(format!("{error:#}")))?;
    agent::check_engine_for_handover(spec, &engine, source)?;
    for (node, etcd) in &adopted {
        etcd.check_adoption(&host_spec, node, &engine).await.map_err(BadInput)?;
        for change in etcd.describe_changes(&host_spec, node) {
            eprintln!("{}", Finding::Warning(change));
        }
    }
    checks::check_engine_of_data(&engine, &home)?;
    checks::check_settings(&engine, &spec.spec, &wanted, &home, source).await?;
    checks::warn_of_ignored_settings(&engine, &wanted);
    let text = source.map(|it| it.text.to_owned()).unwrap_or_default();
    let ca = source.map(|it| read_ca(&host_spec, it.path, &home)).transpose()?.flatten();
    Ok(Installation { wanted, text, ca, own_nodes, home, engine, adopted })
}

/// Reads the CA beside the cluster file. It may be missing if the cluster needs none, or if this
/// host has it already.
fn read_ca(spec: &HostSpec, file: &Path, home: &ClusterHome) -> Result<Option<String>, BadInput> {
    let uses_tls = spec.given.tls_goal().is_some_and(|it| it.uses_tls());
    if !uses_tls || !spec.given.tls_issuer().is_own() {
        return Ok(None);
    }
    let [given, installed] =
        [file, Path::new(files::CLUSTER_FILE)].map(|it| shared_ca_path(it, &spec.wanted.name));
    let ca = read_shared_ca(&given).map_err(|it| BadInput(it.0))?;
    if ca.is_none() && !installed.exists() && !home.bundle_dir(&BundleName::Ca).exists() {
        let fix = "run `quorate create-ca` once, and copy its file to every host";
        return Err(BadInput(format!("spec.tls needs {}; {fix}", given.display())));
    }
    Ok(ca.and_then(|mut it| it.0.remove(AUTHORITY_FILE)))
}

/// The running etcds that the file adopts on this host. There are none after the adoption, and none
/// on a host that joins the cluster later.
async fn find_etcds_to_adopt(
    spec: &HostSpec,
    own_nodes: &BTreeSet<NodeName>,
    home: &ClusterHome,
) -> anyhow::Result<Vec<(NodeName, RunningEtcd)>> {
    let mut found = Vec::new();
    if spec.adopted_cluster.is_some() && home.nodes()?.is_empty() {
        for (name, node) in spec.wanted.nodes.iter().filter(|it| own_nodes.contains(it.0)) {
            let etcd = RunningEtcd::find_at(node, spec.given.root_password_file())
                .await
                .map_err(BadInput)?;
            found.extend(etcd.map(|it| (name.clone(), it)));
        }
    }
    Ok(found)
}

/// The nodes of this machine. Returns an error unless these are some of the nodes, but not all.
/// They `may_be_all` if the cluster has shrunk to this host, or if a single etcd is adopted.
fn find_own_nodes(wanted: &Wanted, may_be_all: bool) -> Result<BTreeSet<NodeName>, SpecError> {
    let own_nodes = network::local_nodes(wanted);
    let (what, fix) = if own_nodes.is_empty() {
        let addresses = wanted.nodes.values().filter_map(|it| network::host_of(&it.peer_url));
        let addresses = addresses.collect::<Vec<_>>().join(", ");
        (
            format!("none of {addresses} is an address of this machine"),
            "install on those hosts, or write an address that `ip address` shows here",
        )
    } else if own_nodes.len() == wanted.nodes.len() && !may_be_all {
        (
            "all nodes are on this machine".to_owned(),
            "give them the addresses of several hosts, or run them here with `quorate up`",
        )
    } else {
        return Ok(own_nodes);
    };
    let (path, fix) = ("spec.nodes".to_owned(), fix.to_owned());
    Err(SpecError { file: String::new(), line: None, path, what, fix })
}
