//! Reads the state pages of nodes, and waits for a change on them, so that they do not have to be
//! polled. A state page is the HTTP page on which `quorate node` reports its state.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use hyper::header::ETAG;
use quorate_client::{TimeLimit, peer};
use quorate_cluster::{NodeName, NodeReport};
use quorate_io::clock::Clock;

use crate::names::STATE_PORT;
use crate::readings::state_pages::{StatePage, StatePages};

/// How long a node may delay its answer while its state page does not change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the pages of the nodes at these IP addresses.
pub(super) async fn read_state_pages(addresses: &BTreeMap<NodeName, String>) -> StatePages {
    let calls = addresses.iter().map(|(node, address)| async move {
        let page = read_page(state_page_url(address)).await?;
        Some((node.clone(), page))
    });
    let by_node = join_all(calls).await.into_iter().flatten().collect();
    StatePages { by_node }
}

/// Waits until one of the pages changes or can no longer be read.
pub(crate) async fn wait_for_change(pages: StatePages) {
    let waits = pages.by_node.into_iter().map(|(_, page)| Box::pin(wait_for_new_etag(page)));
    select_all(waits).await;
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
    let etag =
        answer.headers.get(ETAG).and_then(|value| value.to_str().ok().map(ToOwned::to_owned));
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
