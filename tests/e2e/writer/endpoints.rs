//! Where the members are, as the headless Service says.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use quorate_agent::home::tls_files::read_bundle;
use quorate_client::Client;
use quorate_io::tls::managed::{BundleName, Bundles, Purpose};
use tonic::transport::{Channel, Endpoint};

use super::lock;

/// The members' addresses, and a connection to each.
pub(crate) struct Endpoints {
    service: String,
    port: u16,
    known: Mutex<BTreeMap<SocketAddr, Channel>>,
    /// Opens the connections while TLS is used.
    tls: Mutex<Option<Client>>,
}

impl Endpoints {
    pub(crate) fn new(service: String, port: u16) -> Endpoints {
        Endpoints { service, port, known: Mutex::default(), tls: Mutex::default() }
    }

    /// Connects anew, in plain text or with the files in `/tls`. Returns the certificate there.
    pub(crate) async fn use_tls(&self, uses_tls: bool) -> Option<String> {
        let (mut client, mut certificate) = (None, None);
        if uses_tls {
            let bundle = read_bundle("/tls".as_ref()).ok()??;
            certificate = bundle.0.get("tls.crt").cloned();
            let name = format!("member.{}", self.service);
            let tls =
                Bundles([(BundleName::Root, bundle)].into()).connector(&Purpose::Root, Some(name));
            client = Some(Client::with_tls(Duration::from_secs(2), tls.ok()?));
        }
        *lock(&self.tls) = client;
        self.reconnect().await;
        certificate
    }

    /// Replaces all connections.
    pub(crate) async fn reconnect(&self) {
        lock(&self.known).clear();
        self.refresh().await;
    }

    /// All that were found last.
    pub(crate) fn all(&self) -> Vec<(SocketAddr, Channel)> {
        lock(&self.known).iter().map(|(at, channel)| (*at, channel.clone())).collect()
    }

    /// Asks again; without an answer the old ones stay.
    pub(crate) async fn refresh(&self) {
        let asked = tokio::net::lookup_host((self.service.as_str(), self.port)).await;
        let Ok(found) = asked.map(Iterator::collect::<Vec<_>>) else { return };
        let mut known = lock(&self.known);
        known.retain(|address, _| found.contains(address));
        for address in found {
            // An address in a URL is always one.
            let Ok(endpoint) = Endpoint::from_shared(format!("http://{address}")) else { continue };
            let endpoint = endpoint.connect_timeout(Duration::from_secs(1));
            known.entry(address).or_insert_with(|| {
                let client = lock(&self.tls).clone();
                let encrypted =
                    client.and_then(|it| it.open_channel(&format!("https://{address}")).ok());
                encrypted.unwrap_or_else(|| endpoint.connect_lazy())
            });
        }
    }
}
