//! Keeps an upstream etcd from starting at a version that its cluster does not admit (safety 42).

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::peer::PeerClient;
use quorate_cluster::{ClusterId, EtcdRelease, EtcdVersion, ExitKind, MemberId};
use quorate_home::{NodeHome, RecordFile};
use serde::{Deserialize, Serialize};

use super::v2_requests::{self, Peers};
use crate::peers::PEER_TIMEOUT;
use crate::refusal::{StartRefusal, refusal};

/// etcd's leader decides on the cluster version at intervals of 4 s (`monitorVersionInterval`).
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);

/// The version with which a member has last served.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct ServedVersion {
    member: MemberId,
    version: EtcdVersion,
    /// Releases before 0.3 have not recorded it.
    #[serde(default)]
    patch: Option<u32>,
}

impl RecordFile for ServedVersion {
    const FILE_NAME: &'static str = "etcd-version.json";

    fn dir(home: &NodeHome) -> PathBuf {
        home.dir().to_owned()
    }
}

/// Records that a member serves with this version. A failure is only logged, because the next start
/// is then checked like that of a new version.
pub fn record_served_version(home: &NodeHome, member: MemberId, release: EtcdRelease) {
    let EtcdRelease { version, patch } = release;
    if served_release(home, member) != Some(release)
        && let Err(error) = (ServedVersion { member, version, patch }).write(home)
    {
        tracing::warn!(%error, "the version of the engine cannot be recorded");
    }
}

pub(super) fn served_release(home: &NodeHome, member: MemberId) -> Option<EtcdRelease> {
    let served = ServedVersion::read(home).ok()?.filter(|it| it.member == member)?;
    Some(EtcdRelease { version: served.version, patch: served.patch })
}

/// All checks before `engine` starts from the data in `home`, under a node or under systemd.
///
/// # Errors
///
/// [`StartRefusal`] for its version, or for a request of the v2 API that would end it.
pub async fn check_start_from_data(
    engine: EtcdVersion,
    home: &NodeHome,
    peers: &Peers<'_>,
) -> Result<(), StartRefusal> {
    check_restart(engine, home, peers.urls, peers.peer_client).await?;
    // Only once the API is off everywhere does the log stay as it is.
    v2_requests::check_peers(engine, home, peers).await?;
    v2_requests::check_log(engine, home).await
}

/// Checks that the cluster admits the version `engine` for the data in `home`. The peers know the
/// cluster's version best; if none answers, the data has it.
///
/// # Errors
///
/// [`StartRefusal`] with the versions that may.
pub async fn check_restart(
    engine: EtcdVersion,
    home: &NodeHome,
    peer_urls: &[String],
    client: &PeerClient,
) -> Result<(), StartRefusal> {
    // The other checks of a start report data that cannot be read.
    let Ok(Some(ids)) = home.log_ids() else { return Ok(()) };
    let served = served_release(home, ids.member);
    if served.is_some_and(|it| it.version == engine) {
        return Ok(());
    }
    let (live, mut releases) = ask_versions(ids.cluster, peer_urls, client).await;
    releases.extend(served);
    // The data of a founding or a restore has no version until its cluster has decided on one.
    let cluster = live.or_else(|| stored_cluster_version(home)).or(served.map(|it| it.version));
    cluster.map_or(Ok(()), |it| check(it, &releases, engine))
}

/// Checks that `engine` may begin as a member without data. Returns false if no peer tells the
/// cluster's version.
pub(crate) async fn check_join(
    engine: EtcdVersion,
    cluster: ClusterId,
    peer_urls: &[String],
    client: &PeerClient,
) -> Result<bool, StartRefusal> {
    let (version, releases) = ask_versions(cluster, peer_urls, client).await;
    version.map_or(Ok(false), |it| check(it, &releases, engine).map(|()| true))
}

/// Waits while all peers that answer say that the cluster's version is not decided, as they do
/// right after a founding. An etcd that joined then would end as "incompatible with current running
/// cluster". Returns false if they still say so at the end.
pub(crate) async fn wait_for_cluster_version(peer_urls: &[String], client: &PeerClient) -> bool {
    let decided = async {
        loop {
            let asked = peer_urls.iter().map(|url| client.version(url, PEER_TIMEOUT));
            let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
            if answers.is_empty() || answers.iter().any(|it| it.cluster.is_some()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(DECISION_TIMEOUT, decided).await.is_ok()
}

fn check(
    cluster: EtcdVersion,
    members: &[EtcdRelease],
    engine: EtcdVersion,
) -> Result<(), StartRefusal> {
    cluster
        .check_admits(engine)
        .and_then(|()| members.iter().try_for_each(|it| it.check_upgrade_to(engine)))
        .map_err(|why| refusal(ExitKind::BadConfig, why))
}

/// The cluster's version, and the releases that its members run.
///
/// The version is the highest that a peer knows, because others may not have applied it yet. If
/// there is none, it is going to be the lowest version among the members.
async fn ask_versions(
    cluster: ClusterId,
    peer_urls: &[String],
    client: &PeerClient,
) -> (Option<EtcdVersion>, Vec<EtcdRelease>) {
    let ask = async |url: &String| {
        client.cluster_id(url, PEER_TIMEOUT).await.ok().filter(|it| *it == cluster)?;
        client.version(url, PEER_TIMEOUT).await.ok()
    };
    let answers = join_all(peer_urls.iter().map(ask)).await;
    let answers = || answers.iter().flatten();
    let decided = answers().filter_map(|it| decided_version(it.cluster.as_ref()?)).max();
    let releases: Vec<_> =
        answers().filter_map(|it| EtcdRelease::from_number(&it.server)).collect();
    (decided.or_else(|| releases.iter().map(|it| it.version).min()), releases)
}

/// A database that cannot be read does not prevent the start, because the engine may be the one
/// that ran last, and then no member of a stopped cluster could start.
fn stored_cluster_version(home: &NodeHome) -> Option<EtcdVersion> {
    let read = home.stored_cluster_version().inspect_err(|error| {
        tracing::warn!(%error, "no peer tells the cluster's version, and the data does not either");
    });
    decided_version(&read.ok()??)
}

/// etcd sets the cluster version to 3.0 until its leader has reached all members.
fn decided_version(number: &str) -> Option<EtcdVersion> {
    EtcdVersion::from_number(number).filter(|it| *it > EtcdVersion(3, 0))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_join_waits_until_the_cluster_has_decided_on_its_version() {
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        let page = axum::routing::get(async || match REQUESTS.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => r#"{"etcdserver":"3.4.23","etcdcluster":"not_decided"}"#,
            _ => r#"{"etcdserver":"3.4.23","etcdcluster":"3.4.0"}"#,
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let pages = axum::Router::new().route("/version", page);
        tokio::spawn(axum::serve(listener, pages).into_future());

        assert!(wait_for_cluster_version(&[url], &PeerClient::default()).await);
        assert_eq!(REQUESTS.load(Ordering::Relaxed), 3);
    }
}
