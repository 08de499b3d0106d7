//! Keeps requests of the v2 API away from etcd 3.6, which panics at each one that it has to apply
//! (`v2ToV3Request` in its `apply_v2.go`), and again at every start (safety 42).
//!
//! While that API is on, even `GET /health` on a client port is such a request (`HandleHealthForV2`).
//! One of them would end all members that run 3.6, which can be a quorum.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_client::Client;
use quorate_client::peer::PeerClient;
use quorate_cluster::{ClusterId, EtcdVersion, ExitKind, Member, MemberId};
use quorate_home::NodeHome;

use super::admission::served_release;
use super::findings::read_summary;
use crate::peers::PEER_TIMEOUT;
use crate::refusal::{StartRefusal, refusal};

const REMEDY: &str = "go back to 3.5, set spec.options.snapshotCount to 1 and the setting enable-v2 \
                      to false, and upgrade once all members have restarted with these";

/// The other members of a cluster, and how to call them.
pub struct Peers<'a> {
    /// URLs at which a member may tell the member list.
    pub urls: &'a [String],
    /// For the peer ports.
    pub peer_client: &'a PeerClient,
    /// For the client ports.
    pub client: &'a Client,
}

/// Checks that the log has no request of the v2 API after its last raft snapshot. This reads the log.
///
/// # Errors
///
/// [`StartRefusal`], which says how to get a later snapshot.
pub async fn check_log(engine: EtcdVersion, home: &NodeHome) -> Result<(), StartRefusal> {
    if ids_at_first_start(engine, home).is_none() {
        return Ok(());
    }
    // The other checks of a start report a log that cannot be read.
    let Ok(Some(log)) = read_summary(home.clone()).await else { return Ok(()) };
    let Some(index) = log.last_v2_request else { return Ok(()) };
    let what = format!(
        "etcd {engine} would panic at entry {index} of the log, a request of the v2 API such as a \
         health check; {REMEDY}"
    );
    Err(refusal(ExitKind::BadConfig, what))
}

/// Checks that no other member serves the v2 API, if `engine` is to start from the data in `home`.
///
/// # Errors
///
/// [`StartRefusal`] with the member that does, or that does not tell.
pub async fn check_peers(
    engine: EtcdVersion,
    home: &NodeHome,
    peers: &Peers<'_>,
) -> Result<(), StartRefusal> {
    match ids_at_first_start(engine, home) {
        Some((cluster, own)) => peers.check(engine, cluster, Some(own)).await,
        None => Ok(()),
    }
}

/// Whether a request of the v2 API to `engine` would end a peer. Only 3.5 can run beside 3.6.
pub async fn would_end_a_peer(
    engine: EtcdVersion,
    peer_urls: &[String],
    client: &PeerClient,
) -> bool {
    let asked = peer_urls.iter().map(|url| has_v2_api(url, client));
    engine == EtcdVersion(3, 5) && join_all(asked).await.contains(&Some(false))
}

/// The IDs in the data, if `engine` lacks the v2 API and the member has not yet served without it.
fn ids_at_first_start(engine: EtcdVersion, home: &NodeHome) -> Option<(ClusterId, MemberId)> {
    if engine.has_v2_api() {
        return None;
    }
    let ids = home.log_ids().ok()??;
    let is_first = served_release(home, ids.member).is_none_or(|it| it.version.has_v2_api());
    is_first.then_some((ids.cluster, ids.member))
}

/// Whether a member's version has the v2 API; `None` if it does not answer.
async fn has_v2_api(peer_url: &str, client: &PeerClient) -> Option<bool> {
    let version = client.version(peer_url, PEER_TIMEOUT).await.ok()?;
    EtcdVersion::from_number(&version.server).map(EtcdVersion::has_v2_api)
}

impl Peers<'_> {
    /// Checks that no member but `own` serves the v2 API. One that is down now turns the API off at
    /// its start, if it finds `engine` among its peers.
    pub(crate) async fn check(
        &self,
        engine: EtcdVersion,
        cluster: ClusterId,
        own: Option<MemberId>,
    ) -> Result<(), StartRefusal> {
        if engine.has_v2_api() {
            return Ok(());
        }
        let asked = self.urls.iter().map(|url| self.peer_client.members(url, PEER_TIMEOUT));
        let lists = join_all(asked).await.into_iter().flatten().filter(|it| it.cluster == cluster);
        let others = lists.flat_map(|it| it.members).filter(|it| Some(it.id) != own);
        let started: BTreeMap<_, _> =
            others.filter(Member::is_started).map(|it| (it.id, it)).collect();
        join_all(started.values().map(|it| self.check_member(engine, it)))
            .await
            .into_iter()
            .collect()
    }

    async fn check_member(&self, engine: EtcdVersion, member: &Member) -> Result<(), StartRefusal> {
        let asked = member.peer_urls.iter().map(|url| has_v2_api(url, self.peer_client));
        if !join_all(asked).await.contains(&Some(true)) {
            return Ok(());
        }
        let asked = member.client_urls.iter().map(|url| self.client.serves_v2_api(url));
        let (id, answers) = (member.id, join_all(asked).await);
        match answers.into_iter().flatten().max() {
            Some(false) => Ok(()),
            Some(true) => {
                let what = format!(
                    "member {id} serves the v2 API, so one health check on it would end all members \
                     that run etcd {engine}; {REMEDY}"
                );
                Err(refusal(ExitKind::BadConfig, what))
            }
            // The member may only be starting, so this is tried again.
            None => {
                let what = format!(
                    "member {id} does not tell at {} whether it serves the v2 API, which has to be \
                     off beside etcd {engine}; check that this node can call it there",
                    member.client_urls.join(", ")
                );
                Err(refusal(ExitKind::NoPeers, what))
            }
        }
    }
}
