//! Deals with the work on a node's data that an earlier process has left unfinished, before anything
//! else reads that data.

use quorate_cluster::ExitKind;
use quorate_home::data::Work;
use quorate_home::{HomeLock, NodeHome};

use crate::recovery::force_new_cluster;
use crate::refusal::{StartRefusal, refusal};
use crate::start::claim::lock_data;
use crate::{conversion, import};

/// Completes or drops each unfinished work, or refuses the start if only a person can.
pub(crate) fn settle_unfinished_work(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    let data = home.data_dir();

    for work in Work::ALL {
        if !work.is_unfinished(&data) {
            continue;
        }

        match work {
            // The rest of the snapshot is not at hand.
            Work::SnapshotRestore => {
                work.check_data_usable(&data).map_err(|why| refusal(ExitKind::Foreign, why))?;
            }
            Work::Conversion => {
                lock_data(home, lock)?;
                conversion::finish(&data)?;
            }
            Work::ForcedCluster => force_new_cluster::finish_switch(home, lock)?,
            Work::Import => import::finish_or_drop(home, lock)?,
            // Only the agent knows whether the recovery was decided, and a founder restores anew.
            Work::Recovery | Work::FoundingRestore => {}
        }
    }

    import::delete_abandoned_draft(home, lock)
}
