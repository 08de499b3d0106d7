//! The command `quorate down`, which stops the members of a cluster and may delete its data.

use std::io::{IsTerminal, stdin};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_node::home::ServiceState;
use rustix::process::Signal;

use super::cluster_args::ClusterArg;
use super::cluster_command::print_progress;
use super::{BadInput, EXIT_HOME_LOCKED, next_command};
use crate::access::{Intent, homes};
use crate::hosts::{Mark, blocking_drop_in, is_host_home};
use crate::local::home::{ClusterHome, ClusterHomeError};
use crate::local::last_spec;
use crate::local::process_discovery::{discover_processes_in, real_path};
use crate::local::run::stop::{nodes_in_stop_order, stop_nodes};
use crate::local::{Engine, LocalExecutor, home_hints};

/// How long a running `quorate up` may take to stop its members and to end.
const UP_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Stop the members of a cluster; their data stays
///
/// A running `quorate up` of the same cluster is asked to stop first. With --delete-data the whole
/// home is deleted afterwards, with the data of all members and the data that was set aside.
///
/// On one of several hosts, this concerns the agent, the node and the data of this host only.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  quorate down\n  quorate down --home /srv/demo --delete-data -y"
)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterArg,
    /// Delete the cluster's home, with the data of every member, once all have stopped
    #[arg(long)]
    delete_data: bool,
    /// Delete without asking for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let home = args.cluster.to_home().find_home(Intent::Change, print_progress)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if home.read_record()?.is_none() && !discover_processes_in(home.dir()).is_empty() {
        return runtime.block_on(stop_without_home(home));
    }
    let (home, record_file) = homes::read_record_file(home)?;
    let remains = if args.delete_data { find_remains(&home)? } else { Vec::new() };
    if args.delete_data && !args.yes {
        let (dir, name) = (home.dir().display(), &record_file.name);
        let question = format!("Delete {dir} with all data of {name}?");
        if !super::confirm(&question, stdin().is_terminal())? {
            println!("nothing was changed");
            return Ok(ExitCode::FAILURE);
        }
    }
    let Some(home) = stop_up_and_lock_home(&home)? else {
        return Ok(ExitCode::from(EXIT_HOME_LOCKED));
    };
    runtime.block_on(async {
        // The executor starts nothing here, so it does not matter which engine it is given.
        let mut executor = LocalExecutor::new(home.clone(), Engine::Embedded);
        // The observation is only needed to stop the leader last. If it fails, the members are
        // stopped in another order.
        let observed = match last_spec::read_wanted(&home, &record_file) {
            Ok(wanted) => executor.observe_from_outside(&wanted).await.ok(),
            Err(_) => None,
        };
        let nodes = nodes_in_stop_order(&home, observed.as_ref())?;
        stop_nodes(&executor, &nodes, false, &mut |what| println!("{what}")).await
    })?;
    if args.delete_data {
        let file = home.last_invocation().and_then(|it| it.file).filter(|_| is_host_home(&home));
        std::fs::remove_dir_all(home.dir())
            .with_context(|| format!("cannot delete {}", home.dir().display()))?;
        if let Some(mark) = file.map(|it| Mark::beside(&it, &record_file.name).path())
            && mark.exists()
        {
            std::fs::remove_file(&mark)
                .with_context(|| format!("cannot delete {}", mark.display()))?;
        }
        home_hints::remove_hint(home.dir());
        println!("{} is deleted", home.dir().display());
        for line in remains {
            println!("{line}");
        }
    } else {
        println!("the data stays in {}", home.dir().display());
        let command = next_command::up(&home, &record_file.name, home.last_invocation().as_ref());
        println!("start the members again with: {command}");
        if is_host_home(&home) {
            println!("or, after `quorate install`, with: systemctl start quorate");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// What an adopted or released etcd has outside of the home, one sentence each. Returns an error if
/// deleting the home would take the data from an etcd that systemd runs.
fn find_remains(home: &ClusterHome) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for node in home.nodes()? {
        let Some(service) = home.node_home(&node).read_service()? else { continue };
        let data = service.data_dir.display();
        if !real_path(&service.data_dir).starts_with(real_path(home.dir())) {
            lines.push(format!("the data of {node} is outside of it, and stays in {data}"));
        } else if service.state != ServiceState::Managed && service.data_dir.exists() {
            let what = "stop its unit, move that directory away, and change its config file first";
            bail!(BadInput(format!("systemd runs {node} on the data in {data}; {what}")));
        }
        if let Some(path) = service.unit.map(|it| blocking_drop_in(&it)).filter(|it| it.exists()) {
            lines.push(format!("its unit does not start until you delete {}", path.display()));
        }
    }
    let copy = home.read_record()?.and_then(|it| home.members_copy(&it.name));
    if let Some((dir, _)) = copy.filter(|it| it.0.exists()) {
        lines.push(format!(
            "its certificates stay in {}; delete them if etcd has others",
            dir.display()
        ));
    }
    Ok(lines)
}

/// Stops members that still run although their home, or the file `cluster.json` in it, was deleted.
async fn stop_without_home(home: ClusterHome) -> anyhow::Result<ExitCode> {
    let nodes = nodes_in_stop_order(&home, None)?;
    let dir = home.dir().to_owned();
    let executor = LocalExecutor::new(home, Engine::Embedded);
    stop_nodes(&executor, &nodes, false, &mut |what| println!("{what}")).await?;
    if dir.exists() {
        println!("{} has lost its cluster.json; what data there is stays", dir.display());
    } else {
        println!("{} had been deleted before: no data is left", dir.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Locks the home, so that no `quorate up` can use it meanwhile. If one runs already, sends SIGTERM
/// to it and waits until it has ended.
///
/// Returns `None` if it still runs after [`UP_STOP_TIMEOUT`], and has then printed an error.
fn stop_up_and_lock_home(home: &ClusterHome) -> anyhow::Result<Option<ClusterHome>> {
    let mut was_signalled = false;
    let mut waited = Duration::ZERO;
    loop {
        match home.lock() {
            Ok(locked) => return Ok(Some(locked)),
            Err(held @ ClusterHomeError::Held { .. }) => {
                if let (false, Some(up)) = (was_signalled, home.read_up_state()?) {
                    println!("asking `quorate up` (pid {}) to stop its members", up.process.pid);
                    up.process.signal(Signal::TERM)?;
                    was_signalled = true;
                }
                if waited >= UP_STOP_TIMEOUT {
                    eprintln!("error: {held}");
                    return Ok(None);
                }
            }
            Err(other) => bail!(other),
        }
        std::thread::sleep(Duration::from_millis(100));
        waited += Duration::from_millis(100);
    }
}
