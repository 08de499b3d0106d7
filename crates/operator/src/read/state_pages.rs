//! Reads the state pages of nodes, and waits for a change on them, so that they do not have to be
//! polled. A state page is the HTTP page on which `quorate node` reports its state.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use hyper::header::ETAG;
use quorate_client::{TimeLimit, peer};
use quorate_cluster::{NodeName, NodeReport};
use quorate_io::clock::Clock;

use crate::objects::naming::STATE_PORT;

/// How long a node may delay its answer while its state page does not change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// The state pages of the nodes that answered, as they were when they were read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatePages(Box<[(NodeName, StatePage)]>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct StatePage {
    url: String,
    report: NodeReport,
    /// `None` if the node does not support waiting for a change.
    etag: Option<String>,
}

impl StatePages {
    /// Reads the pages of the nodes at these IP addresses.
    pub(crate) async fn read(addresses: &BTreeMap<NodeName, String>) -> StatePages {
        let calls = addresses.iter().map(|(node, address)| async move {
            Some((node.clone(), read_page(state_page_url(address)).await?))
        });
        StatePages(join_all(calls).await.into_iter().flatten().collect())
    }

    /// What each node reported.
    pub(crate) fn reports(&self) -> BTreeMap<NodeName, NodeReport> {
        self.0.iter().map(|(node, page)| (node.clone(), page.report.clone())).collect()
    }

    /// Whether [`StatePages::wait_for_change`] notices every change in a cluster of `node_count`
    /// nodes.
    pub(crate) fn cover_all_nodes(&self, node_count: usize) -> bool {
        node_count > 0 && self.0.iter().filter(|(_, it)| it.etag.is_some()).count() == node_count
    }

    /// The pages on which a change can be waited for; `None` if there are none.
    pub(crate) fn into_watchable(self) -> Option<StatePages> {
        let pages: Box<[_]> = self.0.into_iter().filter(|(_, it)| it.etag.is_some()).collect();
        (!pages.is_empty()).then_some(StatePages(pages))
    }

    /// Waits until one of the pages changes or can no longer be read.
    pub async fn wait_for_change(self) {
        select_all(self.0.into_iter().map(|(_, page)| Box::pin(wait_for_new_etag(page)))).await;
    }
}

#[cfg(test)]
impl StatePages {
    /// One page without an `ETag`, for which a wait ends without a call.
    pub(crate) fn that_change_at_once() -> StatePages {
        let report = serde_json::from_str(r#"{"phase": "running"}"#).unwrap();
        let page = StatePage { url: String::new(), report, etag: None };
        StatePages(Box::new([(NodeName("c-0".into()), page)]))
    }
}

/// Reads the state page of one node; `None` if it does not answer.
pub(crate) async fn read_report(address: &str) -> Option<NodeReport> {
    Some(read_page(state_page_url(address)).await?.report)
}

fn state_page_url(address: &str) -> String {
    format!("http://{address}:{STATE_PORT}/state")
}

async fn read_page(url: String) -> Option<StatePage> {
    let answer = peer::http_get(&url, TimeLimit::Answer).await.ok()?;
    let etag = answer.headers.get(ETAG).and_then(|it| it.to_str().ok().map(ToOwned::to_owned));
    Some(StatePage { url, report: serde_json::from_slice(&answer.body).ok()?, etag })
}

async fn wait_for_new_etag(page: StatePage) {
    let StatePage { url, etag: Some(etag), .. } = page else { return };
    loop {
        let begun = Clock.monotonic();
        let Ok(None) =
            peer::http_get_if_changed(&url, &etag, LONG_POLL_TIMEOUT, TimeLimit::Answer).await
        else {
            return;
        };
        // A node that answers without waiting must not be asked again at once.
        tokio::time::sleep(LONG_POLL_TIMEOUT.saturating_sub(Clock.monotonic().since(begun))).await;
    }
}
