//! `--force-new-cluster`: makes the member of a node the only one of a new cluster (safety 35).
//!
//! The data is copied with a new cluster ID, as in `quorate recover`. Then the mark is set, which is
//! the commit point: after a crash before it, the old data is unchanged, and after a crash behind it,
//! the next start puts the copy in place, with or without the flag.
//!
//! The mark stays for as long as the flag does, so that the flag takes effect only once.

use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{ClusterId, Disk, ExitKind, NotAMember};
use quorate_engine::raft;
use quorate_home::data::{self, EngineKind, ForcedSwitch, Work, check_member_dir_movable};
use quorate_home::{HomeError, HomeLock, NodeHome};

use super::draft::{delete_draft, switch_to_cluster, write_draft};
use crate::notify;
use crate::peers::founders::derive_founding_id;
use crate::peers::other_peer_urls;
use crate::peers::quorum_answer::find_quorum_answer;
use crate::refusal::{StartRefusal, refusal};
use crate::start::claim::{lock_data, random_id, require_stamp};
use crate::start::{PreparedNode, StartRequest};
use crate::tls::NodeTls;

/// Refuses the flag on a node of a reconciler, and where it would create an empty cluster.
pub(crate) fn check_allowed(
    home: &NodeHome,
    config: &NodeConfig,
    request: StartRequest,
) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    let refuse =
        |why: &str| refusal(ExitKind::BadConfig, format!("force-new-cluster is refused: {why}"));

    if request.is_managed(home) {
        return Err(refuse(
            "`quorate up` or the operator manages this node, and would refuse the new cluster; on \
             several hosts use `quorate recover`, and elsewhere a copy of the data dir",
        ));
    }
    if config.initial_cluster_state == InitialState::New && home.disk() == Disk::Empty {
        return Err(refuse(&format!(
            "{} has no data to make a cluster of; correct data-dir, or leave the setting out",
            data.display()
        )));
    }
    check_member_dir_movable(&data).map_err(|why| refuse(&why))
}

/// Applies the flag to a node that has passed all checks of a normal start.
pub(crate) async fn apply(
    home: &NodeHome,
    lock: &HomeLock,
    prepared: &PreparedNode,
    engine: EngineKind,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    let current = require_stamp(home)?.cluster;

    // A joining node may have got the flag with a copy of the first member's settings.
    if prepared.is_first_start {
        Work::ForcedCluster.set_mark(&data, &ForcedSwitch::AppliedTo(current))?;
    }
    if Work::ForcedCluster.read_mark(&data)? == Some(ForcedSwitch::AppliedTo(current)) {
        tracing::warn!(
            "force-new-cluster is ignored, because it has been set since this node became a member \
             of cluster {current}; to use it again, first start the node once without it"
        );
        return Ok(());
    }
    check_others_have_no_quorum(home, prepared, engine, tls).await?;

    let cluster = ClusterId(random_id()?);
    tracing::info!("copying the data of cluster {current} for the new cluster {cluster}");
    notify::report_start_progress("copies its data for a new cluster");
    let founding = derive_founding_id(&prepared.config);
    write_draft(home, lock, cluster, founding).await.map_err(draft_refusal)?;

    Work::ForcedCluster.set_mark(&data, &ForcedSwitch::SwitchingTo(cluster))?;
    finish_switch(home, lock)
}

async fn check_others_have_no_quorum(
    home: &NodeHome,
    prepared: &PreparedNode,
    engine: EngineKind,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let mut peers = other_peer_urls(&prepared.config);
    if engine == EngineKind::Embedded {
        // If the data cannot be read, copying it fails with a more precise error.
        let mut stored = raft::stored_peer_urls(&home.engine_dir()).await.unwrap_or_default();
        stored.remove(&prepared.member);
        peers.extend(stored.into_values().flatten());
    }

    if find_quorum_answer(&peers, tls).await.is_some() {
        let what = "force-new-cluster is refused: the other members have a quorum, so there would \
                    be two clusters; leave the setting out, or stop them first";
        return Err(refusal(ExitKind::BadConfig, what));
    }
    Ok(())
}

fn draft_refusal(error: HomeError) -> StartRefusal {
    let is_removed = matches!(&error, HomeError::Io { source, .. } if NotAMember::is_in(source));

    let StartRefusal { kind, detail } = error.into();
    if is_removed {
        return refusal(ExitKind::Removed, format!("{detail}; use another member, or a snapshot"));
    }
    refusal(kind, detail)
}

/// Completes the switch to the new cluster, if one has begun.
pub(crate) fn finish_switch(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    let Some(ForcedSwitch::SwitchingTo(cluster)) = Work::ForcedCluster.read_mark(&data)? else {
        return Ok(());
    };
    lock_data(home, lock)?;

    // The log is moved last, so with it the new data is complete.
    if matches!(data::read_ids(&data), Ok(Some(ids)) if ids.cluster == cluster) {
        delete_draft(home)?;
    } else {
        switch_to_cluster(home, lock, cluster)?;
    }

    Work::ForcedCluster.set_mark(&data, &ForcedSwitch::AppliedTo(cluster))?;
    tracing::warn!(
        "this member is now the only one of the new cluster {cluster}; take force-new-cluster out \
         of its settings, and add the other members again, with empty data dirs"
    );
    Ok(())
}

/// Records a start without the flag, after which the flag takes effect again.
pub(crate) fn rearm(home: &NodeHome) -> Result<(), HomeError> {
    Work::ForcedCluster.remove_mark(&home.data_dir())
}
