//! Serves the agent's page on each address of this host that the cluster uses.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use quorate_cluster::Timestamp;
use quorate_io::clock::Clock;
use quorate_io::tls::Listener;
use quorate_io::tls::managed::Bundles;
use quorate_node::state_page::{build_response, listen, serve_pages_with_keep_alive};
use quorate_plan::authority::Authority;
use quorate_reconcile::metrics::Metrics;
use quorate_reconcile::metrics_page::{METRICS_PATH, metrics_response};
use tokio::task::JoinHandle;

use super::HostObserver;
use super::own_nodes::OwnNodes;
use super::page::{AGENT_PORT, FOUNDED_QUERY, HostPage, PAGE_PATH};
use super::recovery::logs::{LOGS_PATH, read_own_logs};
use crate::local::home::ClusterHome;
use crate::local::step_log::StepLog;

/// The HTTP path under which an agent serves its past steps.
pub(super) const STEPS_PATH: &str = "/steps";
/// How long a host founds no cluster after a host of an existing one has asked for its page. That
/// host may be rebooting meanwhile. A restart of this agent ends the veto.
const VETO_DURATION_MS: u64 = 60 * 60 * 1000;

/// What the page is made from. The agent's loop and its server share this.
#[derive(Debug)]
pub(super) struct PageSource {
    /// The page as of the agent's last turn; `None` in commands that only observe.
    pub(super) published: Option<HostPage>,
    pub(super) nodes: OwnNodes,
    pub(super) authority: Authority,
    /// When the agent last completed an observation.
    pub(super) observed_at: Timestamp,
    /// When a host of a founded cluster with this one's name last asked for the page.
    asked_by_member_at: Option<Timestamp>,
}

impl PageSource {
    pub(super) fn new(nodes: OwnNodes) -> PageSource {
        PageSource {
            published: None,
            nodes,
            authority: Authority::default(),
            observed_at: Clock.steady_now(),
            asked_by_member_at: None,
        }
    }

    /// The page at this moment. The nodes and the permit are not taken from the last turn, because
    /// other agents remove and stop members on account of them, and the turn may hang.
    pub(super) fn page(&mut self) -> Option<HostPage> {
        let mut page = self.published.clone()?;
        page.nodes = self.nodes.read();
        let now = Clock.steady_now();
        page.permit = self.authority.shown_permit(now);
        page.clock_ms = Some(Clock.now().0);
        page.observation_age_ms = now.since(self.observed_at);
        let is_asked = self.asked_by_member_at.is_some_and(|at| now.since(at) < VETO_DURATION_MS);
        if is_asked && !page.shows_founded_cluster() {
            let veto = "a cluster of this name exists, and one of its hosts is asking for this \
                        one; copy the spec.yaml from that host's home to this host's file";
            page.founding_veto = Some(veto.to_owned());
        }
        Some(page)
    }

    fn answer_request(&mut self, query: Option<&str>) -> Option<HostPage> {
        let founded = query.and_then(|it| it.strip_prefix(FOUNDED_QUERY));
        if founded == Some(&self.published.as_ref()?.cluster) {
            self.asked_by_member_at = Some(Clock.steady_now());
        }
        self.page()
    }
}

/// The ports on which the page is served.
#[derive(Debug, Default)]
pub(super) struct PageServer {
    /// The socket and its task on each address. The socket stays open while the task is replaced.
    ports: BTreeMap<IpAddr, (TcpListener, Option<JoinHandle<Infallible>>)>,
    /// The certificates with which the tasks were started, and whether they refuse plain text.
    tls: (Bundles, bool),
}

impl PageServer {
    /// Listens on the present addresses of this host's nodes, and on no others. Returns why a port
    /// could not be opened; the next call tries again.
    pub(super) fn follow(
        &mut self,
        observer: &HostObserver,
        metrics: &Arc<Metrics>,
    ) -> Option<String> {
        let source = &observer.source;
        let parse = |host: &String| host.trim_matches(['[', ']']).parse().ok();
        let ips: Option<BTreeSet<IpAddr>> =
            source.lock().nodes.addresses.values().map(parse).collect();
        // Like a node, an agent with a host name listens on all addresses, because a machine often
        // resolves its own name to a loopback address.
        let ips = ips.unwrap_or_else(|| BTreeSet::from([Ipv4Addr::UNSPECIFIED.into()]));
        let (bundles, requires_tls) =
            (&observer.certificates.bundles, observer.agents.requires_tls);
        let has_changed = (&self.tls.0, self.tls.1) != (bundles, requires_tls);
        if has_changed {
            self.tls = (bundles.clone(), requires_tls);
        }
        self.ports.retain(|ip, (_, task)| {
            task.take_if(|_| has_changed || !ips.contains(ip)).iter().for_each(JoinHandle::abort);
            ips.contains(ip)
        });
        let results = ips
            .into_iter()
            .map(|ip| self.serve_on(SocketAddr::new(ip, AGENT_PORT), observer, metrics));
        results.filter_map(Result::err).last().map(|why| format!("the page is not served: {why}"))
    }

    fn serve_on(
        &mut self,
        address: SocketAddr,
        observer: &HostObserver,
        metrics: &Arc<Metrics>,
    ) -> Result<(), String> {
        let (socket, task) = match self.ports.entry(address.ip()) {
            Entry::Occupied(port) => port.into_mut(),
            Entry::Vacant(port) => {
                let socket = listen(address).map_err(|it| it.to_string())?.into_std();
                port.insert((socket.map_err(|it| it.to_string())?, None))
            }
        };
        if task.is_none() {
            let (bundles, requires_tls) = &self.tls;
            // A host without certificates serves plain text, which the others recognise as the cause.
            let tls = bundles.acceptor(Vec::from_iter((!requires_tls).then_some(address))).ok();
            let socket = socket.try_clone().and_then(tokio::net::TcpListener::from_std);
            let listener = Listener { socket: socket.map_err(|it| it.to_string())?, tls };
            let (source, home) = (Arc::clone(&observer.source), observer.home.clone());
            *task = Some(tokio::spawn(serve_page(listener, source, home, Arc::clone(metrics))));
        }
        Ok(())
    }
}

async fn serve_page(
    listener: Listener,
    source: Arc<Mutex<PageSource>>,
    home: ClusterHome,
    metrics: Arc<Metrics>,
) -> Infallible {
    serve_pages_with_keep_alive(listener, move |request| {
        let (source, uri) = (Arc::clone(&source), request.uri().clone());
        let (home, metrics) = (home.clone(), Arc::clone(&metrics));
        let is_get = request.method() == Method::GET;
        async move {
            let json = match uri.path() {
                PAGE_PATH if is_get => {
                    let page = source.lock().answer_request(uri.query());
                    page.and_then(|it| serde_json::to_string(&it).ok())
                }
                LOGS_PATH if is_get => {
                    let homes = source.lock().nodes.homes();
                    serde_json::to_string(&read_own_logs(homes).await).ok()
                }
                STEPS_PATH if is_get => {
                    let steps = home.read_status::<StepLog>().ok();
                    steps.and_then(|it| serde_json::to_string(&it.unwrap_or_default()).ok())
                }
                METRICS_PATH if is_get => return metrics_response(&metrics),
                _ => None,
            };
            match json {
                Some(json) => build_response(StatusCode::OK, "application/json", json),
                None => build_response(
                    StatusCode::NOT_FOUND,
                    "text/plain",
                    format!("GET {PAGE_PATH}\n"),
                ),
            }
        }
    })
    .await
}
