//! Starts clusters of Quorate's engine or of an etcd, which `quorate up` runs on loopback.

use std::fmt;
use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::Ran;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::wire;

use crate::measure::seconds;

/// The name of Quorate's own engine.
pub(crate) const EMBEDDED: &str = "embedded";
/// How long a cluster with much data may take to start, to be repaired or to stop.
pub(crate) const LARGE_CLUSTER_TIMEOUT: Duration = Duration::from_mins(20);

/// An engine that is measured.
pub(crate) struct Engine {
    /// The letter that stands for the engine, because the same etcd can be compared with itself.
    pub(crate) label: char,
    /// The path of an etcd, or [`EMBEDDED`].
    pub(crate) name: String,
    title: String,
}

impl Engine {
    pub(crate) fn new(label: char, name: &str) -> Engine {
        let title = if name == EMBEDDED {
            "Quorate".to_owned()
        } else {
            let text = Ran::of(name, &["--version"]).ok();
            let version = text.lines().next().and_then(|it| it.split_whitespace().last());
            format!("etcd {}", version.expect("etcd prints its version").trim_start_matches('v'))
        };
        Engine { label, name: name.to_owned(), title }
    }

    pub(crate) fn is_embedded(&self) -> bool {
        self.name == EMBEDDED
    }

    /// The name in tables, such as `etcd 3.4.23`.
    pub(crate) fn title(&self) -> &str {
        &self.title
    }

    /// Whether this is an etcd 3.5 or newer. These read faster and need less memory than etcd 3.4,
    /// so the comparison with them has other goals.
    pub(crate) fn is_3_5_or_newer(&self) -> bool {
        let numbers = self.title.trim_start_matches("etcd ").split('.');
        numbers.map_while(|it| it.parse::<u32>().ok()).ge([3, 5])
    }

    /// Describes a cluster with these lines below `options`, without starting it.
    pub(crate) fn declare(&self, nodes: u8, options: &[&str]) -> Cluster {
        let arguments = ["--engine".to_owned(), self.name.clone()];
        let mut cluster = Cluster::declared(nodes).on_engine(&arguments).with_default_delays();
        cluster.spec.options.extend(options.iter().map(ToString::to_string));
        cluster.write_spec();
        cluster
    }

    /// Starts a declared cluster, and returns the seconds until `quorate up` reported it ready.
    pub(crate) fn start(&self, cluster: &Cluster) -> f64 {
        let ready_seconds = seconds(|| cluster.up());
        // The time counts only if the report was true.
        let list = cluster.list().expect("a cluster that is said to be ready answers");
        let voters = list.members.iter().filter(|it| !it.learner && !it.name.is_empty()).count();
        assert_eq!(voters, cluster.spec.nodes.len(), "{list:#?}");
        cluster.healed();
        for node in cluster.spec.names() {
            let running = cluster.running(&node);
            let is_embedded = running.engine == running.wrapper;
            assert_eq!(is_embedded, self.is_embedded(), "{node} does not run {}", self.name);
        }
        ready_seconds
    }

    /// A ready cluster of three members.
    pub(crate) fn cluster(&self) -> Cluster {
        let cluster = self.declare(3, &[]);
        self.start(&cluster);
        cluster
    }

    /// A ready cluster for the group `growth`. etcd recommends at most 8 GiB of data, and the quota
    /// is twice that, because members also keep older revisions.
    pub(crate) fn large_cluster(&self, nodes: u8) -> Cluster {
        let quota = format!("quotaBackendBytes: {}", 16_u64 << 30);
        let mut cluster = self.declare(nodes, &[&quota]).patient(LARGE_CLUSTER_TIMEOUT);
        // The clusters of the tests replace a lost member sooner than users' clusters do.
        cluster.spec.remediation.clear();
        cluster.write_spec();
        self.start(&cluster);
        cluster
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.label, self.title, self.name)
    }
}

/// The client URL of the leader. Waits until all members agree on it.
pub(crate) fn leader_url(cluster: &Cluster) -> String {
    leader_among(&cluster.endpoints())
}

/// As [`leader_url`], for the members with these client URLs.
pub(crate) fn leader_among(endpoints: &[String]) -> String {
    eventually("one leader that all follow", SOON, || {
        let statuses =
            endpoints.iter().map(|it| wire::status(it)).collect::<Result<Vec<_>, _>>()?;
        let leader = statuses[0].leader;
        if leader == 0 || statuses.iter().any(|it| it.leader != leader) {
            return Err(format!("{statuses:?}"));
        }
        let index = statuses.iter().position(|it| it.member == leader);
        index.map(|index| endpoints[index].clone()).ok_or_else(|| format!("{statuses:?}"))
    })
}
