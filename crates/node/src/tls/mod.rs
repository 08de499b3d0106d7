//! The TLS of one node: for its ports, and for its own calls to other members.
//!
//! With an upstream etcd, the node uses the same files as etcd, to ask its peers and to answer on
//! the ports until etcd takes them over.

mod settings;

use std::path::Path;
use std::time::Duration;

use quorate_client::Client;
use quorate_client::peer::PeerClient;
use quorate_cluster::render::NodeConfig;
use quorate_cluster::tls::TlsReport;
use quorate_home::data::EngineKind;
use quorate_io::tls::{ServerTrust, Tls, TlsError, TlsSettings};
use tokio::task::JoinSet;

use self::settings::PortSettings;
pub use self::settings::check_settings;

/// The directory in a node's home that has its self-signed certificates.
const SELF_SIGNED_DIR: &str = "auto-tls";

/// The certificates of a node. The default has none.
#[derive(Clone, Debug, Default)]
pub struct NodeTls {
    /// For the node's client ports and metrics ports.
    pub(super) clients: Tls,
    /// For the node's peer ports, and for connections to those of other members.
    pub(super) peers: Tls,
    /// For connections to the client ports of other members.
    calls: Tls,
    /// The report at the start of an upstream etcd, which never reads its CA files again.
    at_upstream_start: Option<TlsReport>,
    /// See [`TlsReport::refuses_plain_text`].
    pub(super) refuses_plain_text: bool,
}

/// Reads the files that the settings name, so that a bad one is refused before anything is created.
///
/// # Errors
///
/// The first file that cannot be used.
pub fn check_files(config: &NodeConfig) -> Result<(), TlsError> {
    Tls::load(PortSettings::for_clients(config).read()?)?;
    Tls::load(PortSettings::for_peers(config).read()?).map(drop)
}

impl NodeTls {
    /// Reads the files, after creating those of `auto-tls` in `home`.
    pub(super) fn load(
        config: &NodeConfig,
        home: &Path,
        engine: EngineKind,
    ) -> Result<NodeTls, TlsError> {
        let load = |ports: PortSettings<'_>, dir: &str| {
            match load_ports(&ports, &home.join(SELF_SIGNED_DIR).join(dir)) {
                // etcd supports more kinds of keys and cipher suites, and checks its files itself.
                Err(error) if engine == EngineKind::Upstream => {
                    tracing::warn!("only etcd itself uses the {dir} TLS settings: {error}");
                    Ok(Tls::default())
                }
                result => result,
            }
        };
        let clients = load(PortSettings::for_clients(config), "client")?;
        let peers = load(PortSettings::for_peers(config), "peer")?;
        let calls = Tls::load(call_settings(clients.settings(), peers.settings()))?;
        let mut tls =
            NodeTls { clients, peers, calls, at_upstream_start: None, refuses_plain_text: false };
        tls.at_upstream_start = tls.report().filter(|_| engine == EngineKind::Upstream);
        Ok(tls)
    }

    /// What the engine's ports use at present; `None` without TLS.
    pub(super) fn report(&self) -> Option<TlsReport> {
        let (mut report, peers) = (self.clients.report(), self.peers.report());
        report.certificates.extend(peers.certificates);
        report.cas = match (&self.at_upstream_start, report.cas, peers.cas) {
            (Some(start), ..) => start.cas.clone(),
            (None, Some(of_clients), Some(of_peers)) => Some(&of_clients & &of_peers),
            (None, of_clients, of_peers) => of_clients.or(of_peers),
        };
        report.needs_restart_for_cas = self.at_upstream_start.is_some();
        report.refuses_plain_text = self.refuses_plain_text;
        (!report.certificates.is_empty()).then_some(report)
    }

    /// Reloads files that change, until the returned tasks are dropped.
    pub(super) fn watch_files(&self) -> JoinSet<()> {
        let sets = [
            (&self.clients, "clients"),
            (&self.peers, "peers"),
            (&self.calls, "calls to other members"),
        ];
        sets.into_iter().map(|(tls, purpose)| tls.clone().watch_files(purpose)).collect()
    }

    /// A client for the client ports of other members.
    pub(super) fn client(&self, timeout: Duration) -> Client {
        Client::with_tls(timeout, self.calls.clone())
    }

    /// A client for the peer ports of other members.
    pub(super) fn peer_client(&self) -> PeerClient {
        PeerClient::new(self.peers.clone())
    }
}

fn load_ports(ports: &PortSettings<'_>, self_signed_dir: &Path) -> Result<Tls, TlsError> {
    let mut settings = ports.read()?;
    if let Some(wanted) = ports.self_signed()? {
        settings.server_pair = Some(wanted.find_or_create(self_signed_dir)?);
    }
    Tls::load(settings)
}

/// The settings for calls to the client ports of other members. etcd makes no such calls and has no
/// settings for them, so they follow from the assumption that all members are set up alike.
fn call_settings(clients: &TlsSettings, peers: &TlsSettings) -> TlsSettings {
    let are_peers_verified = !peers.ca_files.is_empty() || !peers.client_pairs.is_empty();
    let has_client_ca = !clients.ca_files.is_empty();
    // The client URLs come from the peer ports. Whoever can pose as a peer can name any URL, so
    // without verified peers, verifying that URL with the system's CAs would protect nothing.
    let server_trust = if clients.server_trust == ServerTrust::Unverified
        || (clients.server_pair.is_some() && !has_client_ca && !are_peers_verified)
    {
        ServerTrust::Unverified
    } else if has_client_ca && std::env::var_os("SSL_CERT_FILE").is_none() {
        ServerTrust::CaFilesOrSystem
    } else {
        ServerTrust::CaFilesAndSystem
    };
    TlsSettings {
        client_pairs: [&clients.client_pairs[..], &peers.client_pairs].concat(),
        ca_files: [&clients.ca_files[..], &peers.ca_files].concat(),
        server_trust,
        protocol: clients.protocol.clone(),
        ..TlsSettings::default()
    }
}
