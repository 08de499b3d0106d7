//! The port on which an agent tells the others what it knows, and serves its metrics.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use hyper::{Method, StatusCode, Uri};
use quorate_io::tls::{Listener, Tls};
use quorate_node::state_page::{build_response, listen, serve_pages_with_keep_alive};
use quorate_reconcile::metrics::Metrics;
use quorate_reconcile::metrics_page::{METRICS_PATH, metrics_response};
use tokio::task::JoinSet;

/// The port on which agents serve their pages.
pub const AGENT_PORT: u16 = 2378;

/// The pages of one kind of agent.
pub trait Pages: Clone + Send + Sync + 'static {
    /// The path that is suggested to a caller who asks for an unknown one.
    const SUGGESTED_PATH: &str;

    /// The page at this path as JSON; `None` if there is none.
    fn read(&self, uri: &Uri) -> impl Future<Output = Option<String>> + Send;
}

/// The URL of a page of the agent on this host, which is a name or an address.
pub fn page_url(uses_tls: bool, host: &str, port: u16, path: &str) -> String {
    let scheme = if uses_tls { "https" } else { "http" };
    let host = host.trim_matches(['[', ']']);
    if host.contains(':') {
        format!("{scheme}://[{host}]:{port}{path}")
    } else {
        format!("{scheme}://{host}:{port}{path}")
    }
}

/// The sockets on which an agent listens that the others look for at these hosts.
pub fn sockets_for<'a>(hosts: impl Iterator<Item = &'a String>, port: u16) -> BTreeSet<SocketAddr> {
    let addresses: Option<Vec<IpAddr>> =
        hosts.map(|host| host.trim_matches(['[', ']']).parse().ok()).collect();

    // Like a node, an agent with a host name listens on all addresses, because a machine often
    // resolves its own name to a loopback address.
    let addresses = addresses.unwrap_or_else(|| vec![Ipv4Addr::UNSPECIFIED.into()]);
    addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect()
}

/// Serves an agent's pages and its metrics, until it is dropped.
#[derive(Debug, Default)]
pub struct PageServer {
    sockets: BTreeMap<SocketAddr, ServedSocket>,
    is_open: bool,
}

/// A socket stays open while its task is replaced, so that no caller is refused meanwhile.
#[derive(Debug)]
struct ServedSocket {
    socket: TcpListener,
    /// Has one task, or none if that has yet to be started.
    task: JoinSet<Infallible>,
}

impl PageServer {
    /// Whether the last [`Self::follow`] has got all of its sockets.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Stops answering until the next [`Self::follow`], which uses the certificates of that time.
    pub fn pause(&mut self) {
        for served in self.sockets.values_mut() {
            served.task = JoinSet::new();
        }
        self.is_open = false;
    }

    /// Listens on these sockets, and on no others. `tls_for` gives the certificates of one that is not served
    /// yet, or `None` for plain text.
    ///
    /// # Errors
    ///
    /// Why a socket could not be opened. The others are served, and the next call tries again.
    pub async fn follow(
        &mut self,
        wanted: &BTreeSet<SocketAddr>,
        tls_for: impl Fn(SocketAddr) -> Option<Tls>,
        pages: &impl Pages,
        metrics: &Arc<Metrics>,
    ) -> Result<(), String> {
        // A new socket may need the port of a former one, which is free only once its task has ended.
        for (_, mut former) in self.sockets.extract_if(.., |address, _| !wanted.contains(address)) {
            former.task.shutdown().await;
        }

        let mut result = Ok(());
        for &address in wanted {
            if let Err(why) = self.serve_on(address, &tls_for, pages, metrics) {
                result = Err(why);
            }
        }
        self.is_open = result.is_ok();
        result
    }

    fn serve_on(
        &mut self,
        address: SocketAddr,
        tls_for: impl Fn(SocketAddr) -> Option<Tls>,
        pages: &impl Pages,
        metrics: &Arc<Metrics>,
    ) -> Result<(), String> {
        let served = match self.sockets.entry(address) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let socket = listen(address).map_err(|refusal| refusal.detail)?;
                let socket = socket.into_std().map_err(|error| error.to_string())?;
                entry.insert(ServedSocket { socket, task: JoinSet::new() })
            }
        };

        if served.task.is_empty() {
            let socket = served.socket.try_clone().and_then(tokio::net::TcpListener::from_std);
            let socket = socket.map_err(|error| error.to_string())?;
            let listener = Listener { socket, tls: tls_for(address) };
            served.task.spawn(serve(listener, pages.clone(), Arc::clone(metrics)));
        }
        Ok(())
    }
}

async fn serve<P: Pages>(listener: Listener, pages: P, metrics: Arc<Metrics>) -> Infallible {
    serve_pages_with_keep_alive(listener, move |request| {
        let pages = pages.clone();
        let metrics = Arc::clone(&metrics);
        let (head, _) = request.into_parts();

        async move {
            if [Method::GET, Method::HEAD].contains(&head.method) {
                if head.uri.path() == METRICS_PATH {
                    return metrics_response(&metrics);
                }
                if let Some(json) = pages.read(&head.uri).await {
                    return build_response(StatusCode::OK, "application/json", json);
                }
            }
            let suggestion = format!("GET {}\n", P::SUGGESTED_PATH);
            build_response(StatusCode::NOT_FOUND, "text/plain", suggestion)
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use quorate_client::TimeLimit;
    use quorate_client::peer::PeerClient;

    use super::*;

    #[derive(Clone)]
    struct OnePage;

    impl Pages for OnePage {
        const SUGGESTED_PATH: &str = "/one";

        async fn read(&self, uri: &Uri) -> Option<String> {
            (uri.path() == "/one").then(|| "1".to_owned())
        }
    }

    #[tokio::test]
    async fn a_taken_socket_is_tried_again_and_one_that_is_not_wanted_is_closed() {
        let taken = TcpListener::bind("127.0.94.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let hosts = ["127.0.94.1".to_owned(), "127.0.94.2".to_owned()];
        let both = sockets_for(hosts.iter(), port);
        let metrics = Arc::new(Metrics::new().unwrap());
        let get = async |host: &str, path: &str| {
            let url = page_url(false, host, port, path);
            let answer = PeerClient::default().http_get(&url, TimeLimit::Change).await;
            answer.ok().map(|answer| String::from_utf8_lossy(&answer.body).into_owned())
        };

        let mut server = PageServer::default();
        let refusal = server.follow(&both, |_| None, &OnePage, &metrics).await.unwrap_err();
        assert!(refusal.contains("127.0.94.1") && !server.is_open(), "{refusal}");
        assert_eq!(get(&hosts[1], "/one").await.unwrap(), "1");
        assert_eq!(get(&hosts[1], "/two").await.unwrap(), "GET /one\n");

        drop(taken);
        server.pause();
        server.follow(&both, |_| None, &OnePage, &metrics).await.unwrap();
        assert!(server.is_open());
        assert_eq!(get(&hosts[0], "/one").await.unwrap(), "1");

        let first = sockets_for(hosts[..1].iter(), port);
        server.follow(&first, |_| None, &OnePage, &metrics).await.unwrap();
        assert!(TcpListener::bind((hosts[1].as_str(), port)).is_ok());
    }

    #[test]
    fn an_ipv6_address_may_have_brackets_and_a_name_stands_for_all_addresses() {
        for host in ["::1", "[::1]"] {
            assert_eq!(page_url(true, host, 1, "/a"), "https://[::1]:1/a");
            let sockets = sockets_for([host.to_owned()].iter(), 1);
            assert_eq!(sockets, ["[::1]:1".parse().unwrap()].into());
        }
        let hosts = ["10.0.0.1".to_owned(), "node1".to_owned()];
        assert_eq!(sockets_for(hosts.iter(), 1), ["0.0.0.0:1".parse().unwrap()].into());
    }
}
