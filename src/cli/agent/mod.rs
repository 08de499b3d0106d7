//! `quorate up` on one of several hosts, where it is called the agent: decides whether `up` is an
//! agent, finds its home, and checks its cluster file. `session` has its loop.

mod session;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::Wanted;
use quorate_cluster::spec::{EtcdCluster, SpecError};
use quorate_io::StopSignals;
use session::AgentSession;

use super::cluster_args::{self, ClusterArg, HomeArg, SpecSource, canonical_file_path};
use super::known_clusters::{self, KnownCluster};
use super::null_fields::{self, FileUse};
use super::up_monitor::UpMonitor;
use super::{BadInput, EXIT_HOME_LOCKED, checks, cluster_file, last_spec, up};
use crate::hosts::{AGENT_PORT, Agent, AgentOptions, HostObserver, HostSpec, Mark, is_host_home};
use crate::local::home::{ClusterHome, ClusterHomeError};
use crate::local::tls_files::shared_ca_path;
use crate::local::{Engine, home_hints, network};

/// The directory in which the homes of hosts are created.
const HOST_HOMES_DIR: &str = "/var/lib/quorate";
/// How long an agent waits for a home that this host has had, before it creates a new one. Its disk
/// may be mounted late (safety 31).
const LATE_MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// The option of commands that work only on one host among several.
#[derive(Debug, clap::Args)]
pub(super) struct HostHomeArg {
    /// The cluster's home on this host [default: the home of this host's agent]
    #[arg(long, value_name = "DIR")]
    home: Option<PathBuf>,
}

impl HostHomeArg {
    /// Finds the home. For a cluster on one machine, the error ends with `advice`.
    pub(super) fn find(&self, advice: &str) -> anyhow::Result<ClusterHome> {
        let (home, _) = ClusterArg::from(HomeArg { home: self.home.clone() }).find_cluster()?;
        if !is_host_home(&home) {
            let dir = home.dir().display();
            return Err(BadInput(format!("{dir} has a cluster on one machine; {advice}")).into());
        }
        Ok(home)
    }
}

/// The home of the cluster with this name on each of its hosts, unless `--home` names another.
pub(super) fn default_home(name: &str) -> ClusterHome {
    // `homes` is the directory that records where homes are. No cluster's name has a dot.
    let name = if name == "homes" { "homes.cluster" } else { name };
    ClusterHome::new(Path::new(HOST_HOMES_DIR).join(name))
}

/// The home in which `quorate up` runs as an agent with this file. `None` if the file describes a
/// cluster on one machine, or has an error that `up` has to report.
pub(super) fn find_home(file: &Path, home: &HomeArg) -> anyhow::Result<Option<ClusterHome>> {
    // A pipe can be read only once, and has no directory for the mark.
    if file == Path::new("-") || file.metadata().is_ok_and(|it| !it.is_file()) {
        return Ok(None);
    }
    let path = canonical_file_path(file);
    let named = home.home.as_deref().map(cluster_args::cluster_home).transpose()?;
    // The file is not read for this, because an error in it must not keep the node off.
    let last_used = || find_host_home(|it| it.invocation.file.as_ref() == Some(&path));
    if let Some(home) = named.clone().or_else(last_used).filter(is_host_home) {
        return Ok(Some(home));
    }
    let loaded = cluster_args::read_spec(Some(file))?;
    if loaded.spec.needs_ports() {
        return Ok(None);
    }
    let (wanted, _) = cluster_args::resolve_spec(&loaded.spec, loaded.source(), None)?;
    if wanted.nodes.values().any(|it| is_loopback(&it.peer_url)) {
        return Ok(None);
    }
    let with_name = || find_host_home(|it| it.name == wanted.name);
    let host_home = named.or_else(with_name).unwrap_or_else(|| default_home(&wanted.name));
    if is_host_home(&host_home) || Mark::beside(&path, &wanted.name).path().exists() {
        return Ok(Some(host_home));
    }
    let own = network::local_nodes(&wanted).len();
    let is_spread = own > 0 && (own < wanted.nodes.len() || loaded.spec.spec.hosts.is_some());
    // A cluster that was founded on this machine alone stays there.
    Ok((is_spread && home.find_home(&loaded)?.read_record()?.is_none()).then_some(host_home))
}

/// The first home of an agent on this machine that meets the condition.
fn find_host_home(condition: impl Fn(&KnownCluster) -> bool) -> Option<ClusterHome> {
    known_clusters::find_all().into_iter().filter(condition).map(|it| it.home).find(is_host_home)
}

fn is_loopback(url: &str) -> bool {
    let host = network::host_of(url).unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

/// Returns an error if a spec that is valid on one machine cannot work on several hosts.
pub(super) fn check_host_spec(
    spec: &EtcdCluster,
    wanted: &Wanted,
    source: Option<SpecSource<'_>>,
) -> anyhow::Result<()> {
    let refuse = |path: String, what: String, fix: &str| {
        Err(SpecSource::spec_error(source, SpecError::at(path, what, fix)))
    };
    if spec.needs_ports() {
        let what = "a cluster on several hosts needs their addresses".to_owned();
        return refuse("spec.replicas".to_owned(), what, "name the hosts under spec.nodes");
    }
    if spec.spec.restore.is_some() && spec.spec.hosts.as_ref().is_some_and(|it| it.adopt.is_some())
    {
        let what = "an adopted cluster keeps its data".to_owned();
        return refuse("spec.restore".to_owned(), what, "leave out either this or hosts.adopt");
    }
    for (index, name) in spec.node_names().iter().enumerate() {
        let Some(node) = wanted.nodes.get(name) else { continue };
        if is_loopback(&node.peer_url) {
            let what = format!("other hosts cannot reach {name} at a loopback address");
            return refuse(
                format!("spec.nodes[{index}].address"),
                what,
                "write its host's address",
            );
        }
        let mut urls = node.client_urls.iter().chain([&node.peer_url]);
        if urls.any(|it| it.ends_with(&format!(":{AGENT_PORT}"))) {
            let what = format!("{name} would use port {AGENT_PORT}, which the agents need");
            return refuse(format!("spec.nodes[{index}]"), what, "change peerPort or clientPorts");
        }
    }
    Ok(())
}

/// Returns an error if a spec adopts or releases the cluster, and this host could not do that.
pub(super) fn check_engine_for_handover(
    spec: &EtcdCluster,
    engine: &Engine,
    source: Option<SpecSource<'_>>,
) -> anyhow::Result<()> {
    let hosts = spec.spec.hosts.clone().unwrap_or_default();
    let error = if hosts.adopt.is_some() && *engine == Engine::Embedded {
        let what = "the embedded engine cannot be a member of an etcd's cluster";
        SpecError::at("spec.hosts.adopt", what, "name the binary of that etcd with --engine PATH")
    } else if hosts.release == Some(true) {
        SpecError::at(
            "spec.hosts.release",
            "a file cannot begin a release",
            "leave it out, and run `quorate release`",
        )
    } else {
        return Ok(());
    };
    Err(SpecSource::spec_error(source, error))
}

/// Checks the content of a cluster file for the cluster in this home, and returns its spec. An
/// `observer` may know a newer spec in force than the home.
pub(super) async fn check_file(
    bytes: Vec<u8>,
    (path, file_use): (&Path, FileUse),
    home: &ClusterHome,
    engine: &Engine,
    observer: Option<&HostObserver>,
) -> anyhow::Result<HostSpec> {
    let (spec, text) = cluster_args::parse_spec(bytes, path)?;
    let file = SpecSource { path, text: &text };
    let source = Some(file);
    // A typo in the name or the token can be corrected as long as the home was never used.
    let recorded = home.read_record()?.filter(|_| !is_unused(home));
    let (wanted, _) = cluster_args::resolve_spec(&spec, source, recorded.as_ref())?;
    check_host_spec(&spec, &wanted, source)?;
    match observer {
        Some(observer) => null_fields::check_on_host(&spec, file, observer, file_use)?,
        None => null_fields::check(&spec, source, home, file_use)?,
    }
    check_engine_for_handover(&spec, engine, source)?;
    checks::check_restore(&spec.spec, home, source)?;
    checks::check_settings(engine, &spec.spec, &wanted, home, source).await?;
    checks::warn_of_ignored_settings(engine, &wanted);
    checks::note_kubernetes_only_fields(&spec.kubernetes_only_fields());
    HostSpec::new(&spec).map_err(|error| SpecSource::spec_error(source, error))
}

/// Reads the bytes of a cluster file.
pub(super) fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let unreadable = |e| BadInput(format!("{}: cannot be read ({e})", path.display()));
    Ok(cluster_file::read_bytes(path).map_err(unreadable)?)
}

/// Whether this host has never known of a bootstrap, and has never started a node.
fn is_unused(home: &ClusterHome) -> bool {
    home.read_record().is_ok_and(|it| it.is_none_or(|it| it.record.founding.is_none()))
        && home.nodes().is_ok_and(|it| it.is_empty())
}

/// Deletes the files that an agent has written into an unused home, and the home if it is then
/// empty.
fn discard_unused_home(home: &ClusterHome) -> anyhow::Result<()> {
    for name in [
        last_spec::FILE_NAME,
        "cluster.json",
        "host.json",
        "tls.json",
        "auth.json",
        "steps.json",
        "up.json",
        "up.lock",
    ] {
        let path = home.dir().join(name);
        if path.exists() {
            std::fs::remove_file(path)?;
        }
    }
    let certificates = home.dir().join("tls");
    if certificates.exists() {
        std::fs::remove_dir_all(certificates)?;
    }
    home_hints::remove_hint(home.dir());
    // The directory stays if it is a mount point or has other files.
    let _ = std::fs::remove_dir(home.dir());
    Ok(())
}

/// How an agent has ended.
pub(super) enum AgentEnd {
    /// `quorate up` ends with this code.
    Exit(ExitCode),
    /// The file names another cluster now, and the unused home of the first one was deleted.
    /// `quorate up` begins again.
    Renamed,
}

/// Runs the agent in this home until it is stopped.
pub(super) fn run(home: &ClusterHome, file: &Path, args: &up::Args) -> anyhow::Result<AgentEnd> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let end = runtime.block_on(async {
        let mut stop = StopSignals::new()?;
        let opened = tokio::select! {
            opened = open_session(home, file, args) => opened?,
            () = stop.wait_for_signal() => return Ok(AgentEnd::Exit(ExitCode::SUCCESS)),
        };
        match opened {
            Ok(session) => Box::pin(session.run(stop)).await,
            Err(end) => Ok(end),
        }
    });
    // A thread may still wait for a name server or read a log, which must not delay the end.
    runtime.shutdown_background();
    end
}

/// Checks the input and locks the home. The inner error says how `up` goes on without a session.
async fn open_session(
    home: &ClusterHome,
    file: &Path,
    args: &up::Args,
) -> anyhow::Result<Result<AgentSession, AgentEnd>> {
    let name = match home.read_record()? {
        Some(recorded) => recorded.name,
        None => cluster_args::read_spec(Some(file))?.spec.metadata.name,
    };
    let mark = Mark::beside(&canonical_file_path(file), &name);
    if !is_host_home(home) && mark.path().exists() {
        wait_for_mount(home).await;
    }
    let engine = checks::choose_engine(home, args.engine.as_deref())?;
    checks::check_engine_of_data(&engine, home)?;
    let (bytes, spec) = match read_file(file) {
        Ok(bytes) => {
            (bytes.clone(), check_file(bytes, (file, FileUse::Followed), home, &engine, None).await)
        }
        Err(error) => (Vec::new(), Err(error)),
    };
    let spec = match spec {
        Err(error) if !is_host_home(home) => return Err(error),
        spec => spec.map_err(|error| format!("{error:#}")),
    };
    home.create()?;
    let home = match home.lock() {
        Err(held @ ClusterHomeError::Held { .. }) => {
            eprintln!("error: {held}");
            return Ok(Err(AgentEnd::Exit(ExitCode::from(EXIT_HOME_LOCKED))));
        }
        other => other?,
    };
    if spec.as_ref().is_ok_and(|it| it.wanted.name != name) && is_unused(&home) {
        discard_unused_home(&home)?;
        return Ok(Err(AgentEnd::Renamed));
    }
    let problem = spec.as_ref().err().cloned();
    let ca_file = shared_ca_path(&canonical_file_path(file), &name);
    let monitor = UpMonitor::new(&name, &home, args.metrics_listen)?;
    let (metrics, trusts_data) = (Arc::clone(&monitor.metrics), args.trust_data);
    let options = AgentOptions { engine: engine.clone(), mark, ca_file, trusts_data, metrics };
    let agent = Agent::open(home.clone(), spec, options)?;
    Ok(Ok(AgentSession::new(agent, home, engine, file, bytes, problem, monitor)))
}

async fn wait_for_mount(home: &ClusterHome) {
    println!(
        "this host has had a home in {}, which is missing; waiting {} s for its disk to be mounted",
        home.dir().display(),
        LATE_MOUNT_TIMEOUT.as_secs()
    );
    let _ = super::print::flush_stdout();
    let mounted = async {
        while !is_host_home(home) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    // After the timeout, the host continues with a new home and its member is replaced.
    let _ = tokio::time::timeout(LATE_MOUNT_TIMEOUT, mounted).await;
}
