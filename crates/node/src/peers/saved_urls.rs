//! Keeps the member's peer URLs in the copy of the stamp up to date. If the home is lost, they show
//! whether the data still has the same address.

use std::time::Duration;

use quorate_cluster::render::NodeConfig;
use quorate_home::{HomeLock, NodeHome, StampCopy};

use super::address::is_reached_at;
use crate::tls::NodeTls;

/// How long the running member may take to list its peer URLs.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the running etcd for the peer URLs of its member, and saves them in the data directory.
/// `etcdctl member update` may have changed them, and when etcd no longer runs, they cannot be read
/// from its data.
pub(crate) async fn save_changed_peer_urls(
    home: &NodeHome,
    lock: &HomeLock,
    config: &NodeConfig,
    tls: &NodeTls,
) {
    let Ok(Some(stamp_copy)) = home.read_stamp_copy() else { return };

    for url in &config.initial_advertise_peer_urls {
        let Ok(list) = tls.peer_client().members(url, LIST_TIMEOUT).await else { continue };

        // If the member was moved here and the user has trusted its data, the list may still have
        // the old address, which is not saved.
        if let Some(own) = list.members.iter().find(|member| member.id == stamp_copy.stamp.member)
            && own.peer_urls != stamp_copy.peer_urls
            && is_reached_at(config, &own.peer_urls)
        {
            write_peer_urls(home, lock, &stamp_copy, &own.peer_urls);
        }
        return;
    }
}

/// Writes the copy of the stamp again, with these peer URLs. A failure is only logged.
pub(crate) fn write_peer_urls(
    home: &NodeHome,
    lock: &HomeLock,
    stamp_copy: &StampCopy,
    peer_urls: &[String],
) {
    if let Err(error) = home.write_stamp_copy(lock, &stamp_copy.stamp, peer_urls) {
        tracing::warn!(%error, "the member's peer URLs cannot be saved beside its data");
    }
}
