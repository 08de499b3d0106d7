//! `--force-new-cluster`: makes the member of a node the only one of a new cluster (safety 35).
//!
//! The data is copied with a new cluster ID, as in `quorate recover`. Then a record is written,
//! which is the commit point: after a crash before it, the old data is unchanged, and after a crash
//! behind it, the next start puts the copy in place, with or without the flag.
//!
//! The record stays for as long as the flag does, so that the flag takes effect only once.

use quorate_cluster::render::InitialState;
use quorate_cluster::{ClusterId, Disk, ExitKind};
use quorate_engine::raft;
use serde::{Deserialize, Serialize};

use super::barrier::StartRefusal;
use super::data::{self, EngineKind};
use super::founders::derive_founding_id;
use super::home::{HomeError, HomeLock, NodeHome, check_member_dir_movable};
use super::notify;
use super::prepare::{PreparedNode, lock_data, other_peer_urls, random_id, refusal};
use super::quorum_answer::find_quorum_answer;
use super::record_file::RecordFile;
use super::run::NodeRun;
use super::tls::NodeTls;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Record {
    /// The copy for this cluster is complete, and has to replace the old data.
    SwitchingTo(ClusterId),
    /// The flag has been set ever since the node became a member of this cluster.
    AppliedTo(ClusterId),
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = ".quorate-forced.json";
}

/// Completes the switch to the new cluster, if one has begun.
pub(super) fn finish_switch(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    if !Record::exists(home) {
        return Ok(());
    }
    let Some(Record::SwitchingTo(cluster)) = Record::read(home)? else { return Ok(()) };
    lock_data(home, lock)?;
    // The log is moved last, so with it the new data is complete.
    if matches!(data::read_ids(&home.data_dir()), Ok(Some(ids)) if ids.cluster == cluster) {
        home.delete_recovery_draft()?;
    } else {
        home.switch_to_cluster(lock, cluster)?;
    }
    Record::AppliedTo(cluster).write(home)?;
    tracing::warn!(
        "this member is now the only one of the new cluster {cluster}; take force-new-cluster out \
         of its settings, and add the other members again, with empty data dirs"
    );
    Ok(())
}

/// Refuses the flag on a node of a reconciler, and where it would create an empty cluster.
pub(super) fn check_allowed(run: &NodeRun) -> Result<(), StartRefusal> {
    let NodeRun { home, config, .. } = run;
    let why = if run.is_managed() {
        "`quorate up` or the operator manages this node, and would refuse the new cluster; on \
         several hosts use `quorate recover`, and elsewhere a copy of the data dir"
            .to_owned()
    } else if config.initial_cluster_state == InitialState::New && home.disk() == Disk::Empty {
        format!(
            "{} has no data to make a cluster of; correct data-dir, or leave the setting out",
            home.data_dir().display()
        )
    } else if let Err(why) = check_member_dir_movable(&home.data_dir()) {
        why
    } else {
        return Ok(());
    };
    Err(refusal(ExitKind::BadConfig, format!("force-new-cluster is refused: {why}")))
}

/// Records a start without the flag, after which the flag takes effect again.
pub(super) fn clear_record(home: &NodeHome) -> Result<(), HomeError> {
    if Record::exists(home) { Record::remove(home) } else { Ok(()) }
}

fn draft_refusal(error: HomeError) -> StartRefusal {
    let is_removed = matches!(&error, HomeError::Io { source, .. } if quorate_cluster::NotAMember::is_in(source));
    let StartRefusal { kind, detail } = error.into();
    if is_removed {
        return refusal(ExitKind::Removed, format!("{detail}; use another member, or a snapshot"));
    }
    refusal(kind, detail)
}

/// Applies the flag to a node that has passed all checks of a normal start.
pub(super) async fn apply(
    home: &NodeHome,
    lock: &HomeLock,
    prepared: &PreparedNode,
    engine: EngineKind,
    tls: &NodeTls,
) -> Result<(), StartRefusal> {
    let no_stamp = || refusal(ExitKind::Unknown, format!("{} has no stamp", home.dir().display()));
    let current = home.read_stamp()?.ok_or_else(no_stamp)?.cluster;
    if prepared.is_first_start {
        // A joining node may have got the flag with a copy of the first member's settings.
        Record::AppliedTo(current).write(home)?;
    }
    if Record::read(home)? == Some(Record::AppliedTo(current)) {
        tracing::warn!(
            "force-new-cluster is ignored, because it has been set since this node became a member \
             of cluster {current}; to use it again, first start the node once without it"
        );
        return Ok(());
    }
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
    let cluster = ClusterId(random_id()?);
    tracing::info!("copying the data of cluster {current} for the new cluster {cluster}");
    notify::report_start_progress("copies its data for a new cluster");
    let founding = derive_founding_id(&prepared.config);
    home.write_recovery_draft(lock, cluster, founding).await.map_err(draft_refusal)?;
    Record::SwitchingTo(cluster).write(home)?;
    finish_switch(home, lock)
}
