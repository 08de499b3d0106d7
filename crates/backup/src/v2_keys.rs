//! Finds out whether a cluster has keys of etcd's v2 API, which are in no snapshot and no watch.

use futures_util::future::join_all;
use quorate_cluster::{ClusterId, EtcdVersion};

use super::{BackedUpCluster, Result, block_on};

impl BackedUpCluster {
    /// Whether any member serves such keys; `None` if none does, but some do not tell. Each member has a
    /// setting of its own for that API, so all are asked.
    pub(super) fn has_v2_keys(&self, cluster: ClusterId) -> Result<Option<bool>> {
        let mut members = self.healthy_members_of(cluster)?;
        members.retain(|(_, status)| {
            EtcdVersion::from_number(&status.version).is_none_or(EtcdVersion::has_v2_api)
        });

        let asked = members.iter().map(|(endpoint, _)| self.client.serves_v2_keys(endpoint));
        let answers = block_on(join_all(asked));
        if answers.contains(&Some(true)) {
            return Ok(Some(true));
        }
        Ok((!answers.contains(&None)).then_some(false))
    }
}
