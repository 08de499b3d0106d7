//! Reads etcd's TLS settings for the client ports and for the peer ports, without opening a file.

use quorate_cluster::is_bool_setting;
use quorate_cluster::render::NodeConfig;
use quorate_io::tls::{
    AllowedNames, KeyPairFiles, ProtocolOptions, SelfSigned, ServerTrust, TlsError, TlsFile,
    TlsSettings, split_url,
};

use crate::listen_urls;
use crate::listen_urls::is_https;

const VALIDITY: &str = "self-signed-cert-validity";
const SKIP_SAN_CHECK: [&str; 2] =
    ["peer-skip-client-san-verification", "experimental-peer-skip-client-san-verification"];

/// The names of the settings for one kind of port.
struct SettingNames {
    listen_urls: &'static str,
    auto_tls: &'static str,
    /// The certificate and the key for accepted connections, and those for opened ones.
    server_pair: [&'static str; 2],
    client_pair: [&'static str; 2],
    ca: &'static str,
    cert_auth: &'static str,
    crl: &'static str,
    allowed_hosts: &'static str,
    allowed_cn: Option<&'static str>,
    cert_optional: Option<&'static str>,
}

const CLIENT_NAMES: SettingNames = SettingNames {
    listen_urls: "listen-client-urls",
    auto_tls: "auto-tls",
    server_pair: ["cert-file", "key-file"],
    client_pair: ["client-cert-file", "client-key-file"],
    ca: "trusted-ca-file",
    cert_auth: "client-cert-auth",
    crl: "client-crl-file",
    allowed_hosts: "client-cert-allowed-hostname",
    allowed_cn: None,
    cert_optional: Some("client-cert-optional"),
};

const PEER_NAMES: SettingNames = SettingNames {
    listen_urls: "listen-peer-urls",
    auto_tls: "peer-auto-tls",
    server_pair: ["peer-cert-file", "peer-key-file"],
    client_pair: ["peer-client-cert-file", "peer-client-key-file"],
    ca: "peer-trusted-ca-file",
    cert_auth: "peer-client-cert-auth",
    crl: "peer-crl-file",
    allowed_hosts: "peer-cert-allowed-hostname",
    allowed_cn: Some("peer-cert-allowed-cn"),
    cert_optional: None,
};

/// The TLS settings of one kind of port, as they were given.
pub(super) struct PortSettings<'a> {
    config: &'a NodeConfig,
    names: &'static SettingNames,
    listen_urls: Vec<String>,
    advertised_urls: &'a [String],
    checks_source_address: bool,
}

impl<'a> PortSettings<'a> {
    /// The settings of the client ports, which also apply to the metrics ports.
    pub(super) fn for_clients(config: &'a NodeConfig) -> PortSettings<'a> {
        PortSettings {
            config,
            names: &CLIENT_NAMES,
            listen_urls: listen_urls::client_and_metrics_urls(config),
            advertised_urls: &config.advertise_client_urls,
            checks_source_address: false,
        }
    }

    pub(super) fn for_peers(config: &'a NodeConfig) -> PortSettings<'a> {
        PortSettings {
            config,
            names: &PEER_NAMES,
            listen_urls: config.listen_peer_urls.clone(),
            advertised_urls: &config.initial_advertise_peer_urls,
            checks_source_address: SKIP_SAN_CHECK.iter().all(|it| value(config, it).is_none()),
        }
    }

    /// The settings as etcd understands them. A self-signed certificate is not among them yet.
    pub(super) fn read(&self) -> Result<TlsSettings, TlsError> {
        let names = self.names;
        let server_pair = self.key_pair(names.server_pair)?;
        let client_pair = self.key_pair(names.client_pair)?.or_else(|| server_pair.clone());
        // Nodes without TLS have always started with any value of these settings.
        let protocol =
            if self.has_https_url() { protocol(self.config)? } else { ProtocolOptions::default() };
        let urls = &self.listen_urls;
        let shared = urls.iter().filter(|it| listen_urls::shares_port_with_tls(it, urls));
        let plain_text_addresses =
            shared.filter_map(|it| listen_urls::socket_address(it).ok()).collect();
        if self.is_self_signed() {
            let server_trust = ServerTrust::Unverified;
            return Ok(TlsSettings {
                server_trust,
                plain_text_addresses,
                protocol,
                ..TlsSettings::default()
            });
        }
        Ok(TlsSettings {
            server_pair,
            client_pairs: client_pair.into_iter().collect(),
            ca_files: self.file(names.ca).into_iter().collect(),
            crl_file: self.file(names.crl),
            allowed_names: self.allowed_names()?,
            checks_source_address: self.checks_source_address,
            admits_anonymous: names.cert_optional.is_some_and(|it| self.is_set(it)),
            server_trust: ServerTrust::CaFilesOrSystem,
            server_name: None,
            plain_text_addresses,
            protocol,
        })
    }

    /// The self-signed certificate that these ports need, if any.
    pub(super) fn self_signed(&self) -> Result<Option<SelfSigned>, TlsError> {
        if !self.is_self_signed() {
            return Ok(None);
        }
        let given = value(self.config, VALIDITY).unwrap_or("1");
        let years = given.parse().ok().filter(|it| (1..=SelfSigned::MAX_YEARS).contains(it));
        let years = years.ok_or_else(|| {
            let what = format!("write a number of years from 1 to {}", SelfSigned::MAX_YEARS);
            TlsError::new(VALIDITY, given, what)
        })?;
        let urls = self.listen_urls.iter().chain(self.advertised_urls);
        let mut hosts: Vec<_> =
            urls.filter_map(|url| Some(split_url(&url.parse().ok()?)?.0.to_owned())).collect();
        hosts.sort();
        hosts.dedup();
        Ok(Some(SelfSigned { setting: self.names.auto_tls, common_name: "quorate", hosts, years }))
    }

    /// Refuses settings that would have no effect. etcd ignores most of them, and its user then
    /// relies on a protection that is not there.
    fn check(&self) -> Result<(), TlsError> {
        let SettingNames { listen_urls, auto_tls, ca, server_pair: [cert, key], .. } = *self.names;
        let mut need_ca = vec![self.names.cert_auth, self.names.crl, self.names.allowed_hosts];
        need_ca.extend(self.names.allowed_cn.into_iter().chain(self.names.cert_optional));
        let need_files = [&[cert, key, ca][..], &self.names.client_pair, &need_ca].concat();
        let Some(https_url) = self.listen_urls.iter().find(|it| is_https(it)) else {
            let why = format!(
                "no port would use TLS; write an https:// URL in {listen_urls}, or leave it out"
            );
            return self.refuse_any(&[&need_files[..], &[auto_tls]].concat(), &why);
        };
        if self.is_set(auto_tls) {
            let why = format!("it cannot be combined with {auto_tls}; leave one of them out");
            self.refuse_any(&need_files, &why)?;
        } else if self.key_pair([cert, key])?.is_none() {
            let what = format!("TLS on {https_url} needs {cert} and {key}, or {auto_tls}");
            return Err(TlsError::new(cert, "\"\"", what));
        } else if !self.is_set(ca) {
            self.refuse_any(&need_ca, &format!("certificates cannot be verified; add {ca}"))?;
        }
        self.self_signed()?;
        self.read().map(drop)
    }

    /// Warns of each port that gives access to the data without the certificate that others need.
    fn plain_text_warnings(&self) -> Vec<String> {
        let metrics_urls = listen_urls::extra_urls(self.config, listen_urls::METRICS_URLS_SETTING);
        let ca = self.names.ca;
        let is_open =
            |url: &&String| self.is_set(ca) && !is_https(url) && !metrics_urls.contains(url);
        let warning = |url| format!("{url} is plain text: it needs no certificate, despite --{ca}");
        self.listen_urls.iter().filter(is_open).map(warning).collect()
    }

    fn refuse_any(&self, names: &[&str], why: &str) -> Result<(), TlsError> {
        let error = |name: &&str| Some(TlsError::new(name, value(self.config, name)?, why));
        names.iter().find_map(error).map_or(Ok(()), Err)
    }

    fn allowed_names(&self) -> Result<AllowedNames, TlsError> {
        let hosts = self.names.allowed_hosts;
        match self.names.allowed_cn.filter(|it| self.is_set(it)) {
            Some(cn) => {
                let why = format!("it cannot be combined with {cn}; leave one of them out");
                self.refuse_any(&[hosts], &why)?;
                Ok(AllowedNames::CommonNames(list(self.config, cn)))
            }
            None if self.is_set(hosts) => Ok(AllowedNames::Hosts(list(self.config, hosts))),
            None => Ok(AllowedNames::Any),
        }
    }

    fn key_pair(&self, [cert, key]: [&'static str; 2]) -> Result<Option<KeyPairFiles>, TlsError> {
        match (self.file(cert), self.file(key)) {
            (Some(certificate), Some(key)) => Ok(Some(KeyPairFiles { certificate, key })),
            (Some(file), None) => Err(file.error(format!("its key is missing; add {key}"))),
            (None, Some(file)) => {
                Err(file.error(format!("its certificate is missing; add {cert}")))
            }
            (None, None) => Ok(None),
        }
    }

    fn file(&self, setting: &'static str) -> Option<TlsFile> {
        value(self.config, setting).map(|path| TlsFile { setting, path: path.into() })
    }

    fn is_set(&self, name: &str) -> bool {
        value(self.config, name).is_some()
    }

    fn is_self_signed(&self) -> bool {
        self.is_set(self.names.auto_tls) && !self.is_set(self.names.server_pair[0])
    }

    fn has_https_url(&self) -> bool {
        self.listen_urls.iter().any(|it| is_https(it))
    }
}

/// Checks the TLS settings for the embedded engine, and returns warnings about them.
///
/// # Errors
///
/// The first setting that is invalid or incomplete, or asks for a protection that it cannot give.
pub fn check_settings(config: &NodeConfig) -> Result<Vec<String>, TlsError> {
    let (clients, peers) = (PortSettings::for_clients(config), PortSettings::for_peers(config));
    clients.check()?;
    peers.check()?;
    let mut warnings = [clients.plain_text_warnings(), peers.plain_text_warnings()].concat();
    let mut warn_if_set = |name: &str, usual_values: &[&str], why: &str| {
        if value(config, name).is_some_and(|it| !usual_values.contains(&it)) {
            warnings.push(format!("--{name} has no effect here: {why}"));
        }
    };
    if !clients.is_self_signed() && !peers.is_self_signed() {
        warn_if_set(VALIDITY, &["1"], "neither auto-tls nor peer-auto-tls is set");
    }
    if !peers.is_set(PEER_NAMES.ca) {
        for name in SKIP_SAN_CHECK {
            warn_if_set(name, &[], "peers are not asked for certificates");
        }
    }
    if clients.has_https_url() || peers.has_https_url() {
        let omitted = protocol(config)?.omitted_suites.join(", ");
        if !omitted.is_empty() {
            warnings.push(format!("--cipher-suites: not supported, and left out: {omitted}"));
        }
    } else {
        for name in ["cipher-suites", "tls-min-version", "tls-max-version"] {
            let why = "nothing is encrypted, so there is nothing to choose";
            warn_if_set(name, &["TLS1.2", "TLS1.3"], why);
        }
    }
    Ok(warnings)
}

fn protocol(config: &NodeConfig) -> Result<ProtocolOptions, TlsError> {
    let (min, max) = (value(config, "tls-min-version"), value(config, "tls-max-version"));
    ProtocolOptions::parse(min, max, &list(config, "cipher-suites"))
}

/// The value of a setting; `None` if it is missing, empty or switched off.
fn value<'a>(config: &'a NodeConfig, name: &str) -> Option<&'a str> {
    let value = config.extra.get(name)?;
    let is_off = value.is_empty() || (is_bool_setting(name) && value == "false");
    (!is_off).then_some(value)
}

fn list(config: &NodeConfig, name: &str) -> Vec<String> {
    let items = value(config, name).unwrap_or_default().split(',').map(str::trim);
    items.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}
