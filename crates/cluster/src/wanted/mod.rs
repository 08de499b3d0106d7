//! The cluster that is wanted: the spec with every default filled in and every address known.
//!
//! The planner, the renderer and the executors use only these types. [`crate::spec`] has the type
//! of the cluster file, `EtcdCluster`, from which `resolve` makes them.

mod delays;
mod resolve;
mod rollout;

use core::net::IpAddr;
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::delays::Delays;
pub use self::rollout::{BackupMode, RolloutPolicy};
use crate::standby::{StandbyRecord, WantedStandby};
use crate::tls::{TlsMode, TlsStage, WantedTls, with_scheme};
use crate::{Defaults, NodeName, UpkeepPolicy};

/// How long the first node may take to download and restore a snapshot, which shows no progress
/// from outside.
const RESTORE_TIMEOUT_SECONDS: u64 = 6 * 3600;

/// The cluster that the spec asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wanted {
    /// The cluster's name.
    pub name: String,
    /// The cluster token, from which the IDs of the founding members are derived.
    pub token: String,
    /// The wanted nodes; 1, 3, 5, 7 or 9 of them.
    pub nodes: BTreeMap<NodeName, WantedNode>,
    /// The engine's settings, which are the same on every node.
    pub options: EngineOptions,
    /// Which repairs `quorate up` and the operator make without a person, and how soon.
    pub remediation: RemediationLimits,
    /// How long the planner and the agents wait where the spec has no field for it.
    pub delays: Delays,
    /// What is done to keep room in the members' stores.
    pub upkeep: UpkeepPolicy,
    /// How a change reaches the members.
    pub rollout: RolloutPolicy,
    /// What it does as a standby. Its settings are among `options`.
    pub standby: WantedStandby,
    /// Whether the cluster is to be founded from a snapshot. This has no effect once it is founded.
    pub is_restored: bool,
    /// What applies where the spec is silent. The reconciler sets it with [`Wanted::follow_defaults`].
    pub defaults: Defaults,
}

impl Wanted {
    /// A cluster whose members somebody else runs. Its nodes are its present members. No alarm is raised
    /// in it, and its members' keys are not compared, because nothing could be repaired afterwards.
    pub fn external(
        name: &str,
        nodes: BTreeMap<NodeName, WantedNode>,
        upkeep: UpkeepPolicy,
    ) -> Wanted {
        Wanted {
            name: name.to_owned(),
            token: String::new(),
            nodes,
            options: EngineOptions::default(),
            remediation: RemediationLimits { enabled: false, ..RemediationLimits::default() },
            delays: Delays::default(),
            upkeep: UpkeepPolicy { raises_no_space: false, hash_check_seconds: 0, ..upkeep },
            rollout: RolloutPolicy::default(),
            standby: WantedStandby::default(),
            is_restored: false,
            defaults: Defaults::Former,
        }
    }

    /// Changes all that follows from the cluster's defaults. It can be called again with other ones.
    pub fn follow_defaults(&mut self, defaults: Defaults) {
        self.defaults = defaults;
        self.upkeep.compaction.follow_defaults(defaults);
    }

    /// Gives the members the standby's settings that follow from the spec and this record.
    pub fn follow_standby_record(&mut self, record: Option<&StandbyRecord>) {
        if let Some(former) = self.standby.in_force() {
            for (name, _) in former.settings() {
                self.options.extra.remove(&name);
            }
        }

        let given = self.standby.given.as_ref();
        self.standby.substitute = record.and_then(|record| record.substitute(given));
        if let Some(in_force) = self.standby.in_force() {
            self.options.extra.extend(in_force.settings());
        }
    }

    /// The same cluster in this stage, with the members' certificates in `dir`.
    #[must_use]
    pub fn with_tls(mut self, stage: &TlsStage, dir: &str) -> Wanted {
        for (name, node) in &mut self.nodes {
            *node = node.in_tls_stage(name, stage);
        }

        self.options.tls =
            stage.uses_tls().then(|| WantedTls { stage: stage.clone(), dir: dir.to_owned() });
        self
    }

    /// The value of `auto-compaction-retention`, if it keeps any history.
    pub fn retention(&self) -> Option<&str> {
        if !self.upkeep.compaction.has_retention {
            return None;
        }
        self.options.extra.get("auto-compaction-retention").map(String::as_str)
    }

    /// Whether no other machine can reach any node.
    pub fn is_on_loopback(&self) -> bool {
        self.nodes.values().all(|node| is_loopback_url(&node.peer_url))
    }

    /// The cluster as it is founded. A snapshot is restored on the first node alone, and the others
    /// join it (safety 40).
    pub fn at_founding(&self) -> Cow<'_, Wanted> {
        if !self.is_restored {
            return Cow::Borrowed(self);
        }
        let mut alone = self.clone();
        alone.nodes = alone.nodes.into_iter().take(1).collect();
        alone.remediation.unhealthy_seconds =
            self.remediation.unhealthy_seconds.max(RESTORE_TIMEOUT_SECONDS);
        Cow::Owned(alone)
    }
}

/// Whether no other machine could reach this URL, which has a scheme and a port.
pub fn is_loopback_url(url: &str) -> bool {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The addresses of one wanted node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WantedNode {
    /// The URL that it listens on and advertises for its peers, without a trailing slash.
    pub peer_url: String,
    /// The URLs that it listens on and advertises for clients. Never empty.
    pub client_urls: Vec<String>,
}

impl WantedNode {
    /// The URLs that the node with this name advertises in a stage. Client URLs stay http as long as
    /// plain text is served, because clients without TLS may take their endpoints from the member list.
    #[must_use]
    pub fn in_tls_stage(&self, name: &NodeName, stage: &TlsStage) -> WantedNode {
        let has_tls_peer_url = stage.peer != TlsMode::Disabled && !stage.plain_peers.contains(name);
        let has_tls_client_urls = stage.client == TlsMode::Required;

        let client_urls = self.client_urls.iter().map(|url| with_scheme(url, has_tls_client_urls));
        WantedNode {
            peer_url: with_scheme(&self.peer_url, has_tls_peer_url),
            client_urls: client_urls.collect(),
        }
    }
}

/// Settings of the engine. Where one is `None`, the engine uses its own default.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EngineOptions {
    /// `--heartbeat-interval`, in milliseconds.
    pub heartbeat_interval_ms: Option<u64>,
    /// `--election-timeout`, in milliseconds.
    pub election_timeout_ms: Option<u64>,
    /// `--snapshot-count`, in Raft entries.
    pub snapshot_count: Option<u64>,
    /// `--quota-backend-bytes`, in bytes.
    pub quota_backend_bytes: Option<u64>,
    /// `--max-request-bytes`, in bytes.
    pub max_request_bytes: Option<u64>,
    /// An address for `--listen-client-urls` besides that of the node.
    pub client_listen_ip: Option<IpAddr>,
    /// Further URLs for `--listen-client-urls`, as the spec has them.
    pub extra_client_urls: Vec<String>,
    /// The same for `--listen-metrics-urls`.
    pub metrics_urls: Vec<String>,
    /// Whether `--client-cert-auth` is left out, so that a certificate names no user.
    pub ignores_common_names: bool,
    /// Whether the spec has `auth`, with which an upstream etcd has its v2 API off by default.
    pub has_auth: bool,
    /// Whether the spec has `backup`, which does the same in a new cluster.
    pub has_backups: bool,
    /// `None` for plain text. The reconciler sets this, because it depends on how far the members
    /// have moved towards `spec.tls`.
    pub tls: Option<WantedTls>,
    /// Every other setting of the engine, by its flag name without dashes.
    pub extra: BTreeMap<String, String>,
}

impl EngineOptions {
    /// Replaces all that [`Self::settings`] returns.
    pub fn set_settings(&mut self, mut settings: BTreeMap<String, String>) {
        let mut take = |name| settings.remove(name).and_then(|value: String| value.parse().ok());
        self.heartbeat_interval_ms = take("heartbeat-interval");
        self.election_timeout_ms = take("election-timeout");
        self.snapshot_count = take("snapshot-count");
        self.quota_backend_bytes = take("quota-backend-bytes");
        self.max_request_bytes = take("max-request-bytes");
        self.extra = settings;
    }

    /// All settings that have a value, by their flag names without dashes.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let typed = [
            ("heartbeat-interval", self.heartbeat_interval_ms),
            ("election-timeout", self.election_timeout_ms),
            ("snapshot-count", self.snapshot_count),
            ("quota-backend-bytes", self.quota_backend_bytes),
            ("max-request-bytes", self.max_request_bytes),
        ];
        let typed = typed.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let typed = typed.map(|(name, value)| (name.to_owned(), value.to_string()));
        self.extra.clone().into_iter().chain(typed).collect()
    }
}

/// Limits on the repairs that `quorate up` and the operator make without a person.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RemediationLimits {
    /// When false, members are restarted, but replaced only after `quorate replace`.
    pub enabled: bool,
    /// After how many seconds without an answer a running member counts as lost (safety 11). The
    /// default is 30 locally and 300 on Kubernetes.
    pub unhealthy_seconds: u64,
    /// After how many seconds without progress a learner is removed and added again (safety 18).
    pub learner_timeout_seconds: u64,
    /// How often the member of one node is replaced in 24 hours before a person has to ask for the
    /// next replacement (safety 11).
    pub max_replacements_per_day: u64,
    /// How many former data directories are kept for each node, so that a replacement can be
    /// undone; at least 1.
    pub keep_aside: u64,
}

impl RemediationLimits {
    /// The defaults on Kubernetes. A silent member gets more time there, because its pod may be
    /// moving to another machine.
    pub fn on_kubernetes() -> RemediationLimits {
        RemediationLimits { unhealthy_seconds: 300, ..RemediationLimits::default() }
    }
}

impl Default for RemediationLimits {
    fn default() -> Self {
        RemediationLimits {
            enabled: true,
            unhealthy_seconds: 30,
            learner_timeout_seconds: 300,
            max_replacements_per_day: 5,
            keep_aside: 1,
        }
    }
}
