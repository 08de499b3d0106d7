//! Checks, before a start changes anything, that the node's engine fits its data and its cluster.

use futures_util::future::join_all;
use quorate_cluster::render::NodeConfig;
use quorate_cluster::{EtcdVersion, ExitKind, MemberId, MemberList};
use quorate_engine::raft;
use quorate_home::data::{self, EngineKind, find_missing_guards};
use quorate_home::{Layout, NodeHome, wal};

use super::decide::StartContext;
use super::decision::Decision;
use crate::peers::{PEER_TIMEOUT, other_peer_urls};
use crate::refusal::{StartRefusal, refusal};
use crate::tls::NodeTls;
use crate::upstream::admission;
use crate::upstream::v2_requests::Peers;

/// Refuses a start that was decided on, if the engine is of the wrong kind or version. `etcd` is
/// its version if it is an upstream one, and `live` a member list that a quorum has confirmed.
pub(super) async fn check_engine(
    etcd: Option<EtcdVersion>,
    decision: &Decision,
    context: &StartContext,
    home: &NodeHome,
    config: &NodeConfig,
    live: Option<&MemberList>,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let engine = EngineKind::of(etcd);
    let client = tls.peer_client();
    let listed =
        live.iter().flat_map(|list| &list.members).flat_map(|member| member.peer_urls.clone());
    let peers: Vec<_> = listed.chain(other_peer_urls(config)).collect();
    let others = Peers { urls: &peers, peer_client: &client, client: &tls.client(PEER_TIMEOUT) };

    match (decision, live) {
        (Decision::StartFromData { member }, _) => {
            check_data_usable(home, engine, *member).await?;
            if let Some(version) = etcd {
                admission::check_start_from_data(version, home, &others).await?;
            }
        }
        (Decision::JoinCluster { .. }, Some(live)) => {
            check_cluster_engine(engine, live, tls).await?;
            let Some(version) = etcd else { return Ok(()) };

            let is_version_known = admission::wait_for_cluster_version(&peers, &client).await
                && admission::check_join(version, live.cluster, &peers, &client).await?;
            if !is_version_known {
                return Err(refusal(ExitKind::NoPeers, "no member tells the cluster's version"));
            }
            others.check(version, live.cluster, None).await?;
        }
        // The founding barrier compares versions, but the other founders may have left it.
        (Decision::StartNewCluster, _) if context.has_promised => {
            if let Some((version, (cluster, _))) = etcd.zip(context.founding_ids) {
                admission::check_join(version, cluster, &peers, &client).await?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Refuses to start if the data was written by the other engine, or if etcd's log is damaged.
async fn check_data_usable(
    home: &NodeHome,
    engine: EngineKind,
    member: MemberId,
) -> Result<(), StartRefusal> {
    match engine_of_data(home)? {
        // The data was still there when the decision was made.
        None => Err(refusal(ExitKind::DataLost, format!("the data of member {member} is gone"))),
        Some(other) if other != engine => Err(wrong_engine_refusal(home, other)),
        // The embedded engine checks its whole log when it opens it.
        Some(EngineKind::Embedded) => check_not_reset(home),
        Some(EngineKind::Upstream) => check_log_intact(home, member).await,
    }
}

/// Refuses data below `member/` if etcd's directories were emptied there, because whoever has done that
/// expects the data to be gone too.
fn check_not_reset(home: &NodeHome) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    let missing: Vec<_> =
        find_missing_guards(&data).iter().map(|guard| guard.display().to_string()).collect();
    // The data of both engines gets a message of its own.
    if missing.is_empty() || wal::has_segments(&data.join("member")).unwrap_or(true) {
        return Ok(());
    }

    let what = format!(
        "member/wal or member/snap was emptied, but the data is still in {0}/member/quorate. To start \
         without it, move all of {0}/member away, and replace the member if it has peers. To go on with it, \
         run: mkdir -p {1}",
        data.display(),
        missing.join(" ")
    );
    Err(refusal(ExitKind::BadConfig, what))
}

/// The engine that wrote the data; `None` if there is no log.
fn engine_of_data(home: &NodeHome) -> Result<Option<EngineKind>, StartRefusal> {
    let ids = data::read_ids(&home.data_dir())
        .map_err(|error| refusal(ExitKind::Unknown, format!("the log cannot be read: {error}")))?;
    Ok(ids.map(|ids| ids.engine))
}

/// The refusal to start on data that was written by `engine`, which is not the engine of this node.
/// This node's engine would find no log of its own, and vote again under an ID that has already
/// voted.
pub(super) fn wrong_engine_refusal(home: &NodeHome, engine: EngineKind) -> StartRefusal {
    let whose = match engine {
        EngineKind::Upstream => {
            "an upstream etcd; run that one: --exec PATH (quorate up --engine PATH)"
        }
        EngineKind::Embedded => {
            "the embedded engine; run that one: without --exec (quorate up --engine embedded)"
        }
    };
    refusal(ExitKind::BadConfig, format!("the data in {} is of {whose}", home.data_dir().display()))
}

/// The refusal to start beside the files of an etcd to which clients may have written. Only a person
/// can tell whether those writes are needed.
pub(super) async fn used_etcd_refusal(home: &NodeHome) -> StartRefusal {
    let data = home.data_dir();
    let dir = data.clone();
    let theirs = tokio::task::spawn_blocking(move || data::read_etcd_revision(&dir)).await;
    let theirs = match theirs {
        Ok(Ok(revision)) => format!("revision {revision}, or a few more in its log"),
        _ => "a database that cannot be read".to_owned(),
    };
    let ours = match raft::stored_revision(&home.engine_dir()).await {
        Ok(revision) => format!("revision {revision}"),
        Err(error) => format!("data that cannot be read ({error})"),
    };

    let layout = Layout::of(&data);
    let data = data.display();
    let choice = match layout {
        Layout::Top => format!(
            "move {data}/member out of that directory. To go on with etcd's, move {data}/log and \
             {data}/store out instead, and start with --import-etcd, as the image for kubeadm does"
        ),
        Layout::Member => format!(
            "move the content of {data}/member/wal and {data}/member/snap out of that directory. To go \
             on with etcd's, move all of {data}/member out instead, and put etcd's in its place"
        ),
    };
    let what = format!(
        "{data} holds the data of both engines: an etcd has run there or was restored there, and \
         clients may have written to it. Quorate has {ours}, and etcd has {theirs}. To go on with \
         Quorate's, {choice}"
    );
    refusal(ExitKind::BadConfig, what)
}

/// Refuses to join a cluster that runs the other engine, because the two have different protocols.
/// The new member would wait for the leader for ever, and as a voter it would count for a quorum
/// without ever answering.
async fn check_cluster_engine(
    engine: EngineKind,
    live: &MemberList,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let client = tls.peer_client();
    let urls = live.members.iter().flat_map(|member| &member.peer_urls);
    let answers = join_all(urls.map(|url| client.runs_upstream_etcd(url, PEER_TIMEOUT))).await;
    let wrong = engine == EngineKind::Embedded;
    if !answers.into_iter().flatten().any(|is_upstream| is_upstream == wrong) {
        return Ok(());
    }

    let how = match engine {
        EngineKind::Embedded => {
            "the cluster runs an upstream etcd, which the embedded engine cannot join; run one \
             here as well: --exec PATH (quorate up --engine PATH)"
        }
        EngineKind::Upstream => {
            "the cluster runs the embedded engine, which an upstream etcd cannot join; run it \
             here as well: without --exec (quorate up --engine embedded)"
        }
    };
    Err(refusal(ExitKind::BadConfig, how))
}

/// Reads the whole log before etcd does. etcd takes damage in the middle of its log for an
/// incomplete last write, cuts the log there, and may then vote without entries that it has
/// acknowledged.
async fn check_log_intact(home: &NodeHome, member: MemberId) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    // A long log takes a while. Reading it on another thread keeps the state page answering.
    let checked = tokio::task::spawn_blocking(move || wal::check_records(&data)).await;

    let unknown =
        |cause: String| refusal(ExitKind::Unknown, format!("the log cannot be read: {cause}"));
    let checked = checked.map_err(|error| unknown(error.to_string()))?;
    let report = checked.map_err(|error| unknown(error.to_string()))?;

    match report.and_then(|report| report.damage) {
        None => Ok(()),
        Some(defect) => Err(refusal(
            ExitKind::DataDamaged,
            format!(
                "the log of member {member} is damaged in {} at byte {}: {}",
                defect.file.display(),
                defect.offset,
                defect.what
            ),
        )),
    }
}
