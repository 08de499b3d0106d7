//! Lists the parts of the benchmark, and selects among them.

use std::fmt::Write;

use crate::engine::Engine;
use crate::table::{Goal, Sample};
use crate::{Options, backup, clients, data, leases, lifecycle, recovery, requests, tls, usage};

/// Something that is measured on a cluster of its own, such as puts or the loss of a leader.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// The default sizes, in ascending order.
    sizes: &'static [u64],
    /// If the part has sizes, this begins with their unit.
    about: &'static str,
    pub(crate) measure: fn(&mut Trial),
}

const fn part(
    name: &'static str,
    sizes: &'static [u64],
    about: &'static str,
    measure: fn(&mut Trial),
) -> Part {
    Part { name, sizes, about, measure }
}

const NO_SIZE: &[u64] = &[0];

const START: Part = part("start", NO_SIZE, "new clusters", lifecycle::start);
const FULL: Part = part("full", &[100_000], "keys of 256 B", lifecycle::full);

/// How fast and how small the engine is.
const RACE: &[Part] = &[
    START,
    part("put", NO_SIZE, "values of 256 B", requests::put),
    part("get", NO_SIZE, "random keys out of 10,000", requests::get),
    part("cost", &[100_000], "keys, CPU of all members for 100 clients", requests::cost),
    part("watch", NO_SIZE, "1,000 watchers of one key", requests::watch),
    part("tls", NO_SIZE, "rate with TLS, divided by that without", tls::slowdown),
    part("history", &[100_000], "keys, and three more puts for each", lifecycle::history),
    part("snapshot", &[1024], "MiB, sent by one member", backup::snapshot),
    part("backup", &[1024], "MiB, stored beside puts", backup::backup),
    part("recovery", &[256], "MiB, saved, joined, restored and recovered", recovery::recovery),
    FULL,
    part("failover", NO_SIZE, "lost leaders", lifecycle::failover),
    part("idle", NO_SIZE, "three members and `quorate up`", lifecycle::idle),
];

/// How costs grow with the data and the clients.
const GROWTH: &[Part] = &[
    part("data", &[128, 1024], "MiB in values of 1 KiB, one connection", data::data),
    part("watchers", &[1000, 10_000], "watchers, 1,000 on each connection", clients::watchers),
    part("leases", &[1000, 10_000], "leases with a key each, one connection", leases::leases),
    part("connections", &[100, 1000], "clients with a connection each", clients::connections),
    part("usage", &[1_000_000], "keys, summed for `quorate top`; not for etcd", usage::usage),
];

/// How fast `quorate up` starts and repairs clusters, and what it costs.
const REACH: &[Part] = &[
    START,
    FULL,
    part("replace", NO_SIZE, "each member in turn, beside 200 puts/s", lifecycle::replace),
    part("reconciler", NO_SIZE, "an idle `quorate up` without its members", lifecycle::reconciler),
];

const GROUPS: [(&str, &[Part]); 3] = [("race", RACE), ("growth", GROWTH), ("reach", REACH)];

impl Part {
    /// The heading of the part's rows at one size.
    pub(crate) fn title(&self, size: u64) -> String {
        let size = if self.sizes == NO_SIZE { String::new() } else { format!("{size} ") };
        format!("{}: {size}{}", self.name, self.about)
    }
}

/// The groups and their parts, for `--help`.
pub(crate) fn help() -> String {
    let mut text = String::new();
    for (group, parts) in GROUPS {
        let _ = writeln!(text, "Group {group}:");
        for Part { name, sizes, about, .. } in parts {
            let sizes = if *sizes == NO_SIZE { String::new() } else { format!("{sizes:?} ") };
            let _ = writeln!(text, "  {name:12} {sizes}{about}");
        }
    }
    text
}

/// A part with the sizes at which it is measured.
pub(crate) struct Selection {
    pub(crate) part: &'static Part,
    pub(crate) sizes: Vec<u64>,
}

/// The parts that these arguments name, or all if there are none. A part that is named twice runs
/// once, with its last sizes.
pub(crate) fn select(arguments: &[String]) -> Result<Vec<Selection>, String> {
    if arguments.is_empty() {
        return select(&GROUPS.map(|(group, _)| group.to_owned()));
    }
    let mut selections = Vec::<Selection>::new();
    for argument in arguments {
        for selection in parse(argument).map_err(|error| format!("{argument}: {error}"))? {
            selections.retain(|it| it.part.name != selection.part.name);
            selections.push(selection);
        }
    }
    Ok(selections)
}

/// Parses `GROUP`, `PART` or `PART=SIZE,SIZE`.
fn parse(argument: &str) -> Result<Vec<Selection>, &'static str> {
    let with_defaults = |part: &'static Part| Selection { part, sizes: part.sizes.to_vec() };
    if let Some((_, parts)) = GROUPS.iter().find(|(group, _)| *group == argument) {
        return Ok(parts.iter().map(with_defaults).collect());
    }
    let (name, sizes) = argument.split_once('=').map_or((argument, None), |it| (it.0, Some(it.1)));
    let part = GROUPS.iter().flat_map(|(_, parts)| *parts).find(|it| it.name == name);
    let part = part.ok_or("there is no such part")?;
    let Some(sizes) = sizes else { return Ok(vec![with_defaults(part)]) };
    match sizes.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>() {
        _ if part.sizes == NO_SIZE => Err("this part has no size"),
        Ok(sizes) if sizes[0] > 0 && sizes.is_sorted_by(|a, b| a < b) => {
            Ok(vec![Selection { part, sizes }])
        }
        _ => Err("sizes are positive numbers in ascending order, such as 128,1024"),
    }
}

/// One run of one part, with one engine and at one size.
pub(crate) struct Trial<'a> {
    pub(crate) part: &'static Part,
    pub(crate) engine: &'a Engine,
    pub(crate) options: &'a Options,
    pub(crate) round: u64,
    pub(crate) size: u64,
    pub(crate) samples: Vec<Sample>,
}

impl Trial<'_> {
    /// Adds a value to the row with this name. Rows are printed in the order of their first values.
    pub(crate) fn record(&mut self, row: &str, value: f64, unit: &'static str, goal: Goal) {
        eprintln!("  {row}: {value:.3} {unit}");
        let Trial { part, engine, round, size, .. } = *self;
        let (part, engine, row) = (part.name, engine.label, row.to_owned());
        self.samples.push(Sample { part, size, row, engine, round, value, unit, goal });
    }
}
