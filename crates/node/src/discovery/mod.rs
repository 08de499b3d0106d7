//! Finds the initial cluster of a node without data, in DNS or at a discovery service.
//!
//! The result only takes the place of `--initial-cluster`. The node then passes the same checks and
//! the same founding barrier as any other, and its engine gets no setting about discovery.

mod dns;
mod registry;
mod v2;
mod v3;

use std::time::Duration;

use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{Disk, ExitKind, MemberId};
use quorate_home::first_start;
use quorate_home::{HomeError, HomeLock, NodeHome, RecordFile};
use serde::{Deserialize, Serialize};

use super::tls::NodeTls;
use super::waiting::{HealthPages, WAITS_FOR_MEMBERS, WaitReminder};
use super::{listen_urls, notify};
use crate::refusal::{StartRefusal, refusal};
use crate::settings::discovery::{Discovery, DiscoveryMethod};
use crate::start::PreparedNode;
use crate::start::claim::lock_data;

/// The pause between two attempts doubles from the first value to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The most members that are accepted. The founding barrier asks each of them 20 times a second.
const MAX_MEMBERS: usize = 100;

/// Pairs of a member's name and one of its peer URLs.
type InitialCluster = Vec<(String, String)>;

/// What a node remembers of its discovery.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Record {
    /// The node registers as this member, whose ID depends on the discovery token.
    Registering(MemberId),
    /// The engine was about to start as this member, with this initial cluster.
    Started { member: MemberId, members: InitialCluster },
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = ".quorate-discovery.json";
}

/// Why an attempt has not found the initial cluster.
enum Failure {
    /// A later attempt may succeed. The text says what the node waits for.
    Retry(String),
    Refuse(StartRefusal),
}

impl Failure {
    fn bad_config(detail: String) -> Failure {
        Failure::Refuse(refusal(ExitKind::BadConfig, detail))
    }
}

impl From<HomeError> for Failure {
    fn from(error: HomeError) -> Failure {
        Failure::Refuse(error.into())
    }
}

/// Fills in the initial cluster. Without data, this waits until all members are known.
pub(super) async fn complete_config(
    discovery: &Discovery,
    config: &mut NodeConfig,
    home: &NodeHome,
    lock: &HomeLock,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    lock_data(home, lock)?;
    if home.disk() != Disk::Empty {
        // The list only names the peers to ask, so a node with data can start without it.
        if let Ok(Some(Record::Started { member, members })) = Record::read(home)
            && matches!(home.read_stamp_in_data_dir(), Ok(Some(stamp)) if stamp.member == member)
        {
            config.initial_cluster = members;
        }
        return Ok(());
    }

    // A registration is permanent, so a node that cannot start should not make one.
    if config.initial_cluster_state == InitialState::New {
        check_never_started(home)?;
    }
    listen_urls::check_ports_free(config)?;

    let pages = HealthPages::open(config, &tls.clients, WAITS_FOR_MEMBERS);
    let found = wait_for_members(discovery, config, home).await;
    pages.close().await;

    config.initial_cluster = found?;
    tracing::info!("discovered the members {}", format_members(&config.initial_cluster));
    Ok(())
}

async fn wait_for_members(
    Discovery(method): &Discovery,
    config: &NodeConfig,
    home: &NodeHome,
) -> Result<InitialCluster, StartRefusal> {
    match method {
        DiscoveryMethod::Dns(names) => retry(async || dns::find_members(names, config).await).await,
        DiscoveryMethod::V2(url) => {
            let mut service = v2::Service::new(url);
            retry(async || registry::find_members(&mut service, config, home).await).await
        }
        DiscoveryMethod::V3(settings) => {
            let mut service = v3::Service::new(settings)?;
            retry(async || registry::find_members(&mut service, config, home).await).await
        }
    }
}

/// Saves the initial cluster before the engine's first start, for all later starts.
pub(super) fn save_result(home: &NodeHome, prepared: &PreparedNode) -> Result<(), HomeError> {
    let members = prepared.config.initial_cluster.clone();
    Record::Started { member: prepared.member, members }.write(home)
}

/// Refuses a founding by a node that has lost its data. The usual check accepts another initial
/// cluster as a person's decision, but a discovered one can change by itself.
fn check_never_started(home: &NodeHome) -> Result<(), StartRefusal> {
    let was_prepared =
        home.read_stamp()?.is_some() || matches!(Record::read(home)?, Some(Record::Started { .. }));
    if !was_prepared || home.read_promise()?.is_some() || first_start::has_started_without_log(home)
    {
        return Ok(());
    }
    let what = format!(
        "a member has run on this node, and its data is not there: {REPLACEMENT_ADVICE}. For a \
         new, empty cluster, delete {} and {} on every node",
        home.data_dir().display(),
        home.dir().display()
    );
    Err(refusal(ExitKind::DataLost, what))
}

const REPLACEMENT_ADVICE: &str = "put the data back, or run etcdctl member remove and etcdctl \
                                  member add, and start with --initial-cluster-state=existing";

async fn retry(
    mut attempt: impl AsyncFnMut() -> Result<InitialCluster, Failure>,
) -> Result<InitialCluster, StartRefusal> {
    let (mut pause, mut reminder) = (FIRST_PAUSE, WaitReminder::new());
    loop {
        let status = match attempt().await {
            Ok(members) => return Ok(members),
            Err(Failure::Refuse(refusal)) => return Err(refusal),
            Err(Failure::Retry(why)) => format!("waits for discovery: {why}"),
        };
        notify::report_start_progress(&status);
        if reminder.is_due() {
            tracing::info!("{status}");
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(MAX_PAUSE);
    }
}

/// The members in the form of `--initial-cluster`.
fn format_members(members: &[(String, String)]) -> String {
    members.iter().map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}
