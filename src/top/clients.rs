//! Turns two readings of each member's counters into the load of each client on the whole cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_io::proto::quoratepb::{ClientCounters, ClientUsage};
use serde::Serialize;

use super::report::per_second;
use crate::visible_text::escape;

/// In the order of clients, this many bytes a second weigh as much as one call a second, or one
/// watch. It is the size of a typical object of Kubernetes.
const BYTES_PER_CALL: f64 = 4096.0;

/// One user at one address, summed over the members. The directions are those of the members.
#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClientLoad {
    pub(crate) address: String,
    /// Empty without authentication.
    pub(crate) user: String,
    pub(crate) calls_per_second: f64,
    pub(crate) received_bytes_per_second: f64,
    pub(crate) sent_bytes_per_second: f64,
    pub(crate) watches: u64,
}

impl ClientLoad {
    fn weight(&self) -> f64 {
        let bytes = self.received_bytes_per_second + self.sent_bytes_per_second;
        let watches = f64::from(u32::try_from(self.watches).unwrap_or(u32::MAX));
        self.calls_per_second + bytes / BYTES_PER_CALL + watches
    }
}

/// Takes the former and the present counters of each member. Returns the clients that have done
/// anything in between or have a watch, the heaviest first.
pub(super) fn sum_loads(readings: &[(ClientUsage, ClientUsage)]) -> Vec<ClientLoad> {
    let mut loads = BTreeMap::<_, ClientLoad>::new();
    for (former, present) in readings {
        // The counters of a member that has restarted began at 0.
        let former = Some(former).filter(|it| it.uptime_micros <= present.uptime_micros);
        let began_at = former.map_or(0, |it| it.uptime_micros);
        let interval = Duration::from_micros(present.uptime_micros - began_at);
        let before: BTreeMap<_, _> =
            former.iter().flat_map(|it| &it.clients).map(|it| (identity(it), it)).collect();
        for client in &present.clients {
            let rate = |counter: fn(&ClientCounters) -> u64| {
                let before = before.get(&identity(client)).map_or(0, |it| counter(it));
                per_second(counter(client).saturating_sub(before), interval)
            };
            let load = loads.entry((&client.address, &client.user)).or_default();
            load.calls_per_second += rate(|it| it.calls);
            load.received_bytes_per_second += rate(|it| it.received_bytes);
            load.sent_bytes_per_second += rate(|it| it.sent_bytes);
            load.watches = load.watches.saturating_add(client.watches);
        }
    }
    let named = loads.into_iter().map(|((address, user), load)| ClientLoad {
        address: escape(address.as_bytes()),
        user: escape(user.as_bytes()),
        ..load
    });
    let mut active: Vec<_> = named.filter(|it| it.weight() > 0.0).collect();
    active.sort_by(|a, b| b.weight().total_cmp(&a.weight()));
    active
}

/// A client that a member has forgotten and met again has another identity.
fn identity(client: &ClientCounters) -> (&str, &str, u64) {
    (&client.address, &client.user, client.since_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(seconds: u64, clients: &[(&str, u64, u64, u64)]) -> ClientUsage {
        let counters = |&(user, since_micros, calls, watches): &(&str, u64, u64, u64)| {
            let user = user.to_owned();
            ClientCounters { user, since_micros, calls, watches, ..ClientCounters::default() }
        };
        let clients = clients.iter().map(counters).collect();
        ClientUsage { uptime_micros: seconds * 1_000_000, clients }
    }

    #[test]
    fn clients_are_summed_over_members_that_restart_and_forget() {
        let steady = (
            reading(10, &[("app", 1, 100, 0), ("idle", 1, 7, 0), ("forgotten", 1, 900, 0)]),
            reading(12, &[("app", 1, 300, 0), ("idle", 1, 7, 0), ("forgotten", 2, 10, 0)]),
        );
        let restarted = (
            reading(50, &[("app", 1, 5000, 0)]),
            reading(1, &[("app", 1, 20, 0), ("watcher\n", 1, 0, 30_000)]),
        );
        let loads = sum_loads(&[steady, restarted]);
        let loads = loads.iter().map(|it| format!("{} {}", it.user, it.calls_per_second));
        assert_eq!(loads.collect::<Vec<_>>(), [r"watcher\x0a 0", "app 120", "forgotten 5"]);
    }
}
