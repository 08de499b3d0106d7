//! The command `quorate replace`, which asks the running `quorate up` to replace the member of a
//! node, and waits until the new member votes.

use std::io::{IsTerminal, stdin};
use std::process::ExitCode;
use std::time::Duration;

use quorate_cluster::{
    Member, MemberId, NodeName, Observed, ReadResult, ReplaceRequest, Role, Wanted,
};
use quorate_io::clock::Clock;
use quorate_plan::{Step, next_step};

use super::cluster_args::ClusterArg;
use super::observer::{ClusterState, Observer};
use super::{BadInput, next_command};
use crate::hosts::HostView;
use crate::local::home::ClusterHome;

/// The time between two observations while waiting for the replacement.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Replace a node's member, in the safe order
///
/// The running `quorate up` removes the member, keeps its data under another name, adds a new
/// member as a learner, starts it and promotes it. It does the same by itself when a member is
/// lost, but only a limited number of times a day for each node; after this command it counts anew.
///
/// Asks for confirmation if the member is healthy. The only voter of a cluster is never replaced.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate replace etcd2\n  quorate replace etcd2 -y --no-wait")]
pub(crate) struct Args {
    /// The node whose member is replaced
    node: String,
    #[command(flatten)]
    cluster: ClusterArg,
    /// Replace a healthy member without asking for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Return as soon as the request is recorded, without waiting for the replacement
    #[arg(long)]
    no_wait: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (home, record_file) = args.cluster.clone().for_changing_command().find_cluster()?;
    let mut observer = Observer::open(&home, &record_file)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let state = runtime.block_on(observer.observe_and_confirm())?;
    let platform = state.platform(&home);
    let ClusterState { wanted, observed, hosts, is_paused, .. } = state;
    let node = NodeName(args.node.clone());
    if !wanted.nodes.contains_key(&node) {
        let names: Vec<_> = wanted.nodes.keys().map(ToString::to_string).collect();
        return Err(BadInput(format!(
            "{node} is not a node of {}; its nodes are: {}",
            wanted.name,
            names.join(", ")
        ))
        .into());
    }
    if is_paused {
        let what = "is paused, so no member is replaced; take `paused: true` out of its spec first";
        return Err(BadInput(format!("{} {what}", wanted.name)).into());
    }
    if !hosts.is_empty() && !hosts.iter().any(|it| it.this_host) {
        let what = "has no node on this host, so no agent would read the request; use another host";
        return Err(BadInput(format!("{} {what}", wanted.name)).into());
    }
    // A recorded request would be carried out whenever authentication is disabled.
    if let ReadResult::Refused(why) = &observed.members {
        let why = quorate_plan::Obstacle::ReadRefused(why.clone());
        anyhow::bail!("nothing was requested; {}", Step::Blocked { why }.describe(&platform));
    }
    runtime.block_on(async {
        let member = quorate_plan::member_of(&wanted, &observed, &node);
        if is_only_voter(&observed, member) {
            return Err(BadInput(format!(
                "{node} runs the only voter of {}: replacing it would lose everything; scale to 3 \
                 nodes first",
                wanted.name
            ))
            .into());
        }
        if member.is_none() && observed.members.known().is_none() {
            anyhow::bail!(
                "no quorum answers, and {node} shows no trace of a member: nothing can be asked \
                 for yet; look at: {}",
                next_command::command_for_home(home.dir(), "status")
            );
        }
        let is_healthy =
            observed.nodes.get(&node).is_some_and(|it| it.health.has_leader() && !it.data_gone);
        if is_healthy && !args.yes {
            let question = format!("The member of {node} is healthy. Replace it all the same?");
            if !super::confirm(&question, stdin().is_terminal())? {
                println!("nothing was changed");
                return Ok(ExitCode::FAILURE);
            }
        }
        home.write_replace_request(&node, &ReplaceRequest { member, at: Clock.now() })?;
        let Some(up) = home.read_up_state()? else {
            let up = next_command::up(&home, &wanted.name, home.last_invocation().as_ref());
            println!("no `quorate up` runs; the next one replaces {node}; start it with: {up}");
            return Ok(ExitCode::SUCCESS);
        };
        println!("asked `quorate up` (pid {}) to replace {node}", up.process.pid);
        if args.no_wait {
            return Ok(ExitCode::SUCCESS);
        }
        wait_for_replacement(&home, &wanted, &node, member, &mut observer).await
    })
}

/// Whether this member is the only voter of the cluster. False if the member list is unknown.
fn is_only_voter(observed: &Observed, member: Option<MemberId>) -> bool {
    let Some(list) = observed.members.known() else { return false };
    let mut voters = list.members.iter().filter(|m| m.role == Role::Voter);
    voters.next().map(|m| m.id) == member && member.is_some() && voters.next().is_none()
}

/// Waits until the member of `node` is replaced, and prints a line for each stage that is reached.
/// `old_member` is the member that is replaced.
///
/// Returns an error if `quorate up` ends before that, or if it cannot go on until a person acts.
async fn wait_for_replacement(
    home: &ClusterHome,
    wanted: &Wanted,
    node: &NodeName,
    old_member: Option<MemberId>,
    observer: &mut Observer,
) -> anyhow::Result<ExitCode> {
    let mut printed_stages = 0;
    loop {
        // `up` may be blocked because it has replaced members of this node too often. The request
        // ends that, so an error counts only after `up` has read the request.
        let is_request_read = !home.pending_replace_requests()?.contains_key(node);
        let state = observer.observe().await?;
        let state = observer.confirm(state).await?;
        let platform = state.platform(home);
        let ClusterState { observed, hosts, .. } = state;
        let stages = replacement_stages(wanted, &observed, node, old_member);
        while let Some((text, true)) = stages.get(printed_stages) {
            println!("  ✓ {text}");
            printed_stages += 1;
        }
        if printed_stages == stages.len() {
            return Ok(ExitCode::SUCCESS);
        }
        let is_removed_and_not_added = printed_stages == 1;
        // An agent that is only slow will start the new member, so it is asked a second time.
        if is_removed_and_not_added
            && is_agent_silent(&hosts, node)
            && is_agent_silent(&observer.observe_patiently().await?.hosts, node)
        {
            println!(
                "the agent of {node} does not answer; the node gets a new member when it does"
            );
            return Ok(ExitCode::SUCCESS);
        }
        if let step @ Step::Blocked { .. } = next_step(wanted, &observed)
            && is_request_read
        {
            let step = step.describe(&platform);
            anyhow::bail!("{step}\nThe replacement of {node} goes on once that is resolved.");
        }
        if home.read_up_state()?.is_none() {
            let up = next_command::up(home, &wanted.name, home.last_invocation().as_ref());
            anyhow::bail!("`quorate up` has ended; go on where it stopped with: {up}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_agent_silent(hosts: &[HostView], node: &NodeName) -> bool {
    hosts.iter().any(|it| it.node == *node && !it.answers)
}

/// The stages of a replacement, in order. Each one has the sentence that is printed when it is
/// reached, and whether it is reached now.
fn replacement_stages(
    wanted: &Wanted,
    observed: &Observed,
    node: &NodeName,
    old_member: Option<MemberId>,
) -> Vec<(String, bool)> {
    let members = observed.members.known().map_or(&[][..], |list| &list.members);
    let url = wanted.nodes.get(node).map(|n| &n.peer_url);
    let is_list_known = observed.members.known().is_some();
    let has_url = |m: &Member| m.peer_urls.iter().any(|it| Some(it) == url);
    let new_member = members.iter().find(|m| Some(m.id) != old_member && has_url(m));
    let is_removed = is_list_known && members.iter().all(|m| Some(m.id) != old_member);
    let is_voter = new_member.is_some_and(|m| m.role == Role::Voter && m.is_started());
    let old_name =
        old_member.map_or_else(|| "its former member".to_owned(), |id| format!("member {id}"));
    vec![
        (format!("{old_name} is removed"), is_removed),
        (format!("{node} has a new member"), is_removed && new_member.is_some()),
        ("the new member has started".to_owned(), new_member.is_some_and(Member::is_started)),
        ("it has caught up and votes".to_owned(), is_voter),
        (
            "the cluster is healthy".to_owned(),
            is_voter && matches!(next_step(wanted, observed), Step::Done),
        ),
    ]
}
