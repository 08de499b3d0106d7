//! Keeps a member that etcd's tool has restored for a cluster of several from voting, until all of them have the
//! same data (safety 40).
//!
//! Each imports its copy by itself, under a cluster ID that follows from the content and the member list. Then
//! they meet at the founding barrier. A copy that is restored again has made no promise there, so it is refused
//! by any peer that has left the barrier, and waits for one that is down.

use std::path::PathBuf;

use quorate_cluster::render::NodeConfig;
use quorate_cluster::{ClusterId, ExitKind, FoundingId, NodePhase};
use quorate_home::wal::RestoredMember;
use quorate_home::{HomeError, NodeHome, RecordFile};
use serde::{Deserialize, Serialize};

use crate::refusal::{StartRefusal, refusal};
use crate::start::barrier::{self, FoundingPlan};
use crate::tls::NodeTls;

pub(crate) const RESTORED_RECORD_FILE: &str = ".quorate-restored.json";

/// Exists from the import until all members have agreed. Its ID no longer fits data that was forced into a new
/// cluster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    cluster: ClusterId,
    members: Vec<RestoredMember>,
    has_promised: bool,
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = RESTORED_RECORD_FILE;

    fn dir(home: &NodeHome) -> PathBuf {
        home.engine_dir()
    }
}

/// Notes in the draft of an import that its member has to wait for these.
pub(super) fn record_members(
    draft: &NodeHome,
    cluster: ClusterId,
    members: &[RestoredMember],
) -> Result<(), HomeError> {
    Record { cluster, members: members.to_owned(), has_promised: false }.write(draft)
}

/// Returns at once for any other data.
pub(crate) async fn wait_for_other_restores(
    home: &NodeHome,
    config: &NodeConfig,
    tls: &NodeTls,
    mut report_phase: impl FnMut(NodePhase),
) -> Result<(), StartRefusal> {
    let Some(record) = Record::read(home)? else { return Ok(()) };
    if let Some(stamp) = home.read_stamp()?.filter(|it| it.cluster == record.cluster) {
        let others = record.members.iter().filter(|it| it.id != stamp.member);
        let plan = FoundingPlan {
            founding: FoundingId(record.cluster.0),
            cluster: record.cluster,
            node: config.name.clone(),
            member: stamp.member,
            etcd: None,
            listen_urls: config.listen_peer_urls.clone(),
            tls: tls.peers.clone(),
            other_peer_urls: others.map(|it| (it.name.clone(), it.peer_urls.clone())).collect(),
        };
        tracing::info!("the restored data is served once all of its members have the same");
        report_phase(NodePhase::Barrier);
        let promise = || Ok(Record { has_promised: true, ..record.clone() }.write(home)?);
        let agreed = barrier::wait_for_agreement(&plan, record.has_promised, promise).await;
        agreed.map_err(explain)?;
        report_phase(NodePhase::Preparing);
    }
    Ok(Record::remove(home)?)
}

fn explain(StartRefusal { kind, detail }: StartRefusal) -> StartRefusal {
    let why = match kind {
        ExitKind::ClusterIdMismatch => "another member has other data, or another member list",
        ExitKind::DataLost | ExitKind::AlreadyBootstrapped => {
            "the cluster has run since it was restored"
        }
        _ => return refusal(kind, detail),
    };
    refusal(kind, format!("the restored data is not served, because {why} ({detail}); {WAYS_OUT}"))
}

/// What to do with restored data that does not fit that of the other members.
pub(super) const WAYS_OUT: &str = "to go back to the snapshot, stop all members, and on each restore the same \
    file with the same etcdutl, --initial-cluster and --bump-revision. To keep what the others have, move this \
    data aside, and join them as a new member";
