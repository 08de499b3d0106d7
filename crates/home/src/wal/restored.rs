//! Recognises what `etcdutl snapshot restore` has written, as long as no member has voted or stored anything
//! there, and reads its member list.
//!
//! That log adds each member in the term 1, and ends with a snapshot of those entries. A founding writes the
//! same entries, but no snapshot. Source: `saveWALAndSnap` in etcd's `v3_snapshot.go`.

use std::path::Path;

use prost::Message;
use quorate_cluster::MemberId;
use serde::{Deserialize, Serialize};

use super::record::{ADD_VOTER, ConfChange, ENTRY_CONF_CHANGE, Entry};
use super::walk::{Item, for_each_item};
use super::{WalError, WalReport};

/// A longer log is not taken for a restored one. Each member asks all others 20 times a second.
const MAX_MEMBERS: u64 = 100;

/// A member that was named to the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredMember {
    /// Its ID.
    pub id: MemberId,
    /// Its name in `--initial-cluster`.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
}

/// etcd's `membership.Member`.
#[derive(Deserialize)]
struct Context {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// The members of a restored log that has this report; `None` for any other log.
///
/// # Errors
///
/// The log cannot be read.
pub fn read_restored_members(
    data: &Path,
    report: &WalReport,
) -> Result<Option<Vec<RestoredMember>>, WalError> {
    let count = report.last_index;
    if report.term != 1 || report.snapshot != count || !(1..=MAX_MEMBERS).contains(&count) {
        return Ok(None);
    }

    let mut members = Vec::new();
    let mut is_restored = true;
    for_each_item(data, 0, |item| {
        if let Item::Entry(entry) = item {
            let is_next = entry.index == members.len() as u64 + 1;
            match added_member(entry) {
                Some(member) if is_next => members.push(member),
                _ => is_restored = false,
            }
        }
        Ok::<_, WalError>(true)
    })?;

    Ok((is_restored && members.len() as u64 == count).then_some(members))
}

fn added_member(entry: Entry) -> Option<RestoredMember> {
    let change = ConfChange::decode(entry.data).ok()?;
    if entry.kind != ENTRY_CONF_CHANGE || change.kind != ADD_VOTER {
        return None;
    }

    let Context { name, peer_urls } = serde_json::from_slice(&change.context).ok()?;
    Some(RestoredMember { id: MemberId(change.member), name, peer_urls })
}
