//! The state pages of a cluster's nodes as they were read. A state page is the HTTP page on which
//! `quorate node` reports its state.

use std::collections::BTreeMap;

use quorate_cluster::{NodeName, NodeReport};

/// The state pages of the nodes that answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StatePages {
    /// This is kept between turns for every cluster, and a map would reserve room for eleven pages.
    pub(crate) by_node: Box<[(NodeName, StatePage)]>,
}

/// The state page of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StatePage {
    pub(crate) url: String,
    pub(crate) report: NodeReport,
    /// `None` if the node does not support waiting for a change.
    pub(crate) etag: Option<String>,
}

impl StatePages {
    /// What each node reported.
    pub(crate) fn reports(&self) -> BTreeMap<NodeName, NodeReport> {
        self.by_node.iter().map(|(node, page)| (node.clone(), page.report.clone())).collect()
    }

    /// Whether waiting on these pages notices every change in a cluster of `node_count` nodes.
    pub(crate) fn cover_all_nodes(&self, node_count: usize) -> bool {
        let watchable = self.by_node.iter().filter(|(_, page)| page.etag.is_some());
        node_count > 0 && watchable.count() == node_count
    }

    /// The pages on which a change can be waited for; `None` if there are none.
    pub(crate) fn into_watchable(self) -> Option<StatePages> {
        let watchable = self.by_node.into_iter().filter(|(_, page)| page.etag.is_some());
        let by_node: Box<[_]> = watchable.collect();
        if by_node.is_empty() { None } else { Some(StatePages { by_node }) }
    }

    /// One page without an `ETag`, for which a wait ends without a call.
    #[cfg(test)]
    pub(crate) fn that_change_at_once() -> StatePages {
        let report = serde_json::from_str(r#"{"phase": "running"}"#).unwrap();
        let page = StatePage { url: String::new(), report, etag: None };
        StatePages { by_node: Box::new([(NodeName("c-0".into()), page)]) }
    }
}
