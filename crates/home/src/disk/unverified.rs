//! Finds data of which the stamp in the node's home does not prove that it is this node's.

use crate::data::{DataIds, EngineKind};
use crate::error::HomeError;
use crate::node_home::NodeHome;
use crate::stamp::{StampCopy, ignore_corrupt_stamp};

/// Data that could be a copy of another node's. The stamp, a file in the node's home that says
/// whose data it has, does not prove the contrary: it is missing, for example because only the data
/// was moved here, or the home was moved or copied together with the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnverifiedData {
    /// The cluster and the member that are written in the engine's log.
    pub ids: DataIds,
    /// `quorate-stamp.json` in the data directory, which says whose data this is; `None` for data
    /// of an etcd that ran without `quorate`.
    pub stamp_copy: Option<StampCopy>,
}

/// Returns the data if the home has no stamp, or lies inside the data. The node may then still start
/// from it if it has the member's address. The copy of the stamp in the data directory has to match
/// the log, or to be missing because an etcd ran without `quorate`. `None` in all other cases.
///
/// # Errors
///
/// [`HomeError`] if a stamp exists and cannot be read.
pub fn find_unverified_data(home: &NodeHome) -> Result<Option<UnverifiedData>, HomeError> {
    let home_stamp = home.read_stamp()?;
    let stamp_copy = match home.read_stamp_copy() {
        // A copy that cannot be parsed does not count as missing, and the node does not start from
        // this data.
        Err(HomeError::Corrupt { .. }) => return Ok(None),
        read => read?,
    };
    let Ok(Some(ids)) = home.log_ids() else { return Ok(None) };

    let is_unverified = match (&home_stamp, &stamp_copy) {
        (None, None) => ids.engine == EngineKind::Upstream,
        (None, Some(copy)) => ids.matches(&copy.stamp),
        (Some(home_stamp), Some(copy)) => {
            home.is_inside_data() && *home_stamp == copy.stamp && ids.matches(home_stamp)
        }
        (Some(_), None) => false,
    };
    Ok(is_unverified.then_some(UnverifiedData { ids, stamp_copy }))
}

/// Returns the data if it was moved or copied here together with its home. The stamp and the log
/// agree then, but the peer URLs in the copy of the stamp are not this node's. `is_here` tells
/// whether this node is reached at one of the given peer URLs.
///
/// # Errors
///
/// [`HomeError`] if a stamp cannot be read.
pub fn find_moved_data(
    home: &NodeHome,
    is_here: impl Fn(&[String]) -> bool,
) -> Result<Option<UnverifiedData>, HomeError> {
    let home_stamp = home.read_stamp()?;
    let Some(copy) = ignore_corrupt_stamp(home.read_stamp_copy())? else { return Ok(None) };
    if home_stamp != Some(copy.stamp) {
        return Ok(None);
    }
    let Ok(Some(ids)) = home.log_ids() else { return Ok(None) };

    let is_elsewhere = !copy.peer_urls.is_empty() && !is_here(&copy.peer_urls);
    let is_moved = is_elsewhere && ids.matches(&copy.stamp);
    Ok(is_moved.then_some(UnverifiedData { ids, stamp_copy: Some(copy) }))
}
