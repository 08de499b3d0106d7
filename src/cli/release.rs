//! The command `quorate release`, which gives the members of a cluster on several hosts to systemd.

use std::collections::BTreeSet;
use std::io::{IsTerminal, stdin};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use quorate_io::clock::Clock;
use quorate_plan::Step;

use super::agent::HostHomeArg;
use super::{BadInput, apply};
use crate::access::observe_quorum;
use crate::hosts::HostObserver;
use crate::hosts::private_keys::find_private_keys;
use crate::local::home::ClusterHome;

/// How long the release of one member may take before the command stops waiting.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the command says what a host is doing that takes longer than usual.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Give the members of a cluster on several hosts back to systemd
///
/// Run this on one host of a healthy cluster whose engine is an upstream etcd. The agents restart
/// the members one at a time, the leader last, as the units that ran them before `quorate adopt`,
/// or as etcd.service. Each gets a config file with the present members and settings, and keeps its
/// data.
///
/// From then on the agents change nothing, and can be removed. The command names the private keys
/// that stay on this host. Ctrl-C only stops the waiting.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate release\n  \
    quorate apply -f /etc/quorate/cluster.yaml   take the release back\n\n\
    Exit codes: 0 released · 1 failed · 2 refused, nothing changed · 4 no quorum answers")]
pub(crate) struct Args {
    #[command(flatten)]
    home: HostHomeArg,
    /// Release without asking for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let home = args.home.find("`quorate render` writes the files to run its members by hand")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(release(&home, args.yes))
}

async fn release(home: &ClusterHome, is_confirmed: bool) -> anyhow::Result<ExitCode> {
    let mut observer = HostObserver::open(home.clone())?;
    if observe_quorum(&mut observer).await?.is_none() {
        eprintln!("error: no quorum answers, so nothing was released; see `quorate status`");
        return Ok(ExitCode::from(super::EXIT_NO_QUORUM));
    }
    // A release needs every host, so a slow one must not be taken for a silent one.
    let observation = observer.observe_patiently().await?;
    let spec = observer.spec().clone();
    if !spec.is_releasing {
        observation.check_releasable(&spec).map_err(BadInput)?;
        let question = format!(
            "Restart the members of {} under systemd, and end all repairs?",
            spec.wanted.name
        );
        if !is_confirmed && !super::confirm(&question, stdin().is_terminal())? {
            println!("nothing was changed");
            return Ok(ExitCode::FAILURE);
        }
        apply::put_in_force(home, &mut observer, &observation, &spec.with_release(true)?).await?;
    }
    println!("the members restart one at a time");
    wait_for_members(&mut observer).await?;
    println!("`journalctl -u quorate` on each host names the file that has its member's settings");
    let keys = find_private_keys(home, &spec);
    if !keys.is_empty() {
        println!("these private keys stay on this host, and the other hosts have their own:");
        for path in keys {
            println!("  {}", path.display());
        }
        println!(
            "after ending the agent, delete those that neither etcd nor a client is set to read"
        );
    }
    println!(
        "all members are released; end the agent on each host: systemctl disable --now quorate"
    );
    Ok(ExitCode::SUCCESS)
}

async fn wait_for_members(observer: &mut HostObserver) -> anyhow::Result<()> {
    let (mut released, mut progress_at) = (BTreeSet::new(), Clock.monotonic());
    let mut reported_at = progress_at;
    loop {
        let observation = observer.observe_patiently().await?;
        let spec = observer.spec();
        if !spec.is_releasing {
            bail!("another spec has come into force, so the agents take the members back");
        }
        let hosts = observer.host_views(&observation);
        for host in hosts.iter().filter(|it| it.released) {
            if released.insert(host.node.clone()) {
                println!("{} at {} is released", host.node, host.address);
                progress_at = Clock.monotonic();
            }
        }
        let step = observation.next_step(&spec.wanted);
        if step == Step::Done && hosts.iter().all(|it| released.contains(&it.node)) {
            return Ok(());
        }
        if Clock.monotonic().since(reported_at.max(progress_at)) > REPORT_INTERVAL {
            reported_at = Clock.monotonic();
            for host in hosts.iter().filter(|it| !it.released) {
                let step = host.step.as_deref().unwrap_or("no answer");
                println!("the agent at {}: {step}", host.address);
            }
        }
        if Clock.monotonic().since(progress_at) > MEMBER_TIMEOUT {
            bail!(
                "the release makes no progress ({step}); the agents keep trying. See `quorate \
                 status`, or take it back with `quorate apply -f FILE`"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
