//! Waits for the turns of agents, so that a test can assert that they have not taken a step.
//!
//! A wait of some seconds would prove nothing on a busy machine, where an agent may not even have
//! observed the cluster in that time.

use std::error::Error;
use std::time::Duration;

use quorate_testkit::wait::throughout;

use crate::agent::http_get;
use crate::host::Host;
use crate::lab::{require, wait_for};

/// Where each agent serves its metrics in plain text, also if its page needs TLS or is blocked.
pub(crate) const METRICS_PORT: u16 = 2377;

/// The first turn may have begun before the call, so only the second one is sure to see a change.
const TURNS_TO_NOTICE: u64 = 2;
/// A step can take a turn of one agent to be proposed, one of another to be confirmed, and a third
/// to be carried out. The turn that is under way does not count.
const TURNS_TO_ACT: u64 = 4;

/// Waits until the agents of these hosts have noticed the present state, `delay` has passed, and they
/// have had the turns to act on it. Calls `check` all the time.
#[track_caller]
pub(crate) fn outlast(hosts: &[&Host], delay: Duration, check: impl Fn()) {
    let addresses: Vec<_> = hosts.iter().map(|host| host.address()).collect();
    assert!(!addresses.is_empty(), "no agent runs, so nothing would be tested");

    watch_turns(&addresses, TURNS_TO_NOTICE, &check);
    throughout("the delay", delay, || {
        check();
        Ok::<(), String>(())
    });
    watch_turns(&addresses, TURNS_TO_ACT, &check);
}

/// Waits until the agent at this address has completed `count` more turns.
#[track_caller]
pub(crate) fn wait_for_turns(address: String, count: u64) {
    watch_turns(&[address], count, &|| ());
}

#[track_caller]
fn watch_turns(addresses: &[String], count: u64, check: &impl Fn()) {
    let turns_of = |address: &String| {
        check();
        completed_turns(address).map_err(|error| format!("{address}: {error}"))
    };
    let turns_of_all = || addresses.iter().map(turns_of).collect::<Result<Vec<_>, _>>();

    let before = wait_for("the metrics of each agent", turns_of_all);
    for (address, before) in addresses.iter().zip(before) {
        wait_for(&format!("{count} turns of the agent at {address}"), || {
            let turns = turns_of(address)?;
            require(turns >= before + count, turns)
        });
    }
}

/// How many turns the present agent at this address has completed.
fn completed_turns(address: &str) -> Result<u64, Box<dyn Error>> {
    let metrics = http_get(address, METRICS_PORT, "/metrics")?;
    let line = metrics.lines().find(|line| line.starts_with("quorate_turn_seconds_count"));
    let Some((_, count)) = line.and_then(|line| line.rsplit_once(' ')) else { return Ok(0) };
    Ok(count.parse()?)
}
