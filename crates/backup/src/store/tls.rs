//! Decides which certificates of a store, and of the services that give its credentials, are
//! trusted.

use std::path::Path;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions};
use quorate_io::tls::{HttpsConfig, TlsFile, https_config, install_default_provider, split_url};
use reqwest::{ClientBuilder, NoProxy, Proxy};

use crate::setting::CA;
use crate::{BackupError, Result};

/// Makes the HTTP clients for a store. It has a configuration of its own if there is a CA file.
#[derive(Clone, Debug)]
pub(super) struct Connector(Option<HttpsConfig>);

impl Connector {
    /// The server at `endpoint` is verified with the CA file alone. Others, such as the token
    /// service of AWS, may also have a certificate of a public CA.
    pub(super) fn new(ca_file: Option<&Path>, endpoint: Option<&str>) -> Result<Connector> {
        install_default_provider();
        let Some(path) = ca_file else { return Ok(Connector(None)) };
        let file = TlsFile { setting: CA.name(), path: path.to_owned() };
        let endpoint = endpoint.and_then(|it| it.parse().ok());
        let host = endpoint.as_ref().and_then(split_url).map(|it| it.0);
        let system = rustls_native_certs::load_native_certs().certs;
        let public =
            if system.is_empty() { webpki_root_certs::TLS_SERVER_ROOT_CERTS } else { &system };
        let config = https_config(&file, host, public)
            .map_err(|error| BackupError::Invalid(format!("{CA} {}", error.without_setting())))?;
        Ok(Connector(Some(config)))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        match &self.0 {
            Some(tls) if !is_set(options, ClientConfigKey::AllowInvalidCertificates) => {
                build_client(tls, options).map(HttpClient::new).map_err(|error| {
                    object_store::Error::Generic { store: "HTTP client", source: error.into() }
                })
            }
            _ => ReqwestConnector::default().connect(&with_public_cas(options.clone())),
        }
    }
}

/// The client of `object_store` cannot be given a verifier, and its own refuses a server whose
/// certificate is its own CA, as `openssl req -x509` makes it.
fn build_client(tls: &HttpsConfig, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
    let value = |key| options.get_config_value(&key);
    let agent = value(ClientConfigKey::UserAgent).unwrap_or_else(|| "quorate".to_owned());
    let mut builder = ClientBuilder::new()
        .tls_backend_preconfigured(tls.clone())
        .https_only(!is_set(options, ClientConfigKey::AllowHttp))
        .http1_only()
        .user_agent(agent);
    for (key, set) in [
        (ClientConfigKey::Timeout, ClientBuilder::timeout as fn(_, Duration) -> _),
        (ClientConfigKey::ConnectTimeout, ClientBuilder::connect_timeout),
        (ClientConfigKey::ReadTimeout, ClientBuilder::read_timeout),
        (ClientConfigKey::PoolIdleTimeout, ClientBuilder::pool_idle_timeout),
    ] {
        if let Some(time) = value(key).and_then(|it| it.parse::<jiff::SignedDuration>().ok()) {
            builder = set(builder, time.unsigned_abs());
        }
    }
    if let Some(url) = value(ClientConfigKey::ProxyUrl) {
        let excluded =
            value(ClientConfigKey::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
    }
    builder.build()
}

fn is_set(options: &ClientOptions, key: ClientConfigKey) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default().to_ascii_lowercase();
    matches!(value.as_str(), "1" | "true" | "on" | "yes" | "y")
}

/// Trusts Mozilla's CAs if the system has none, as in the container image.
fn with_public_cas(options: ClientOptions) -> ClientOptions {
    if !rustls_native_certs::load_native_certs().certs.is_empty() {
        return options;
    }
    let cas = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
    cas.filter_map(|it| Certificate::from_der(it).ok())
        .fold(options.with_no_system_certificates(true), ClientOptions::with_root_certificate)
}
