//! The certificate files that a reconciler gives to a node, and what the node reports of them.

use core::net::IpAddr;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The common name in the certificate of a member. Peer ports refuse every other one, because the
/// certificates of clients come from the same CA.
pub const PEER_COMMON_NAME: &str = "quorate-peer";
/// The file with the trusted CAs.
pub const CA_FILE: &str = "ca.crt";
/// The file with the certificate and the key of the client ports. They are in one file so that they
/// are replaced together, because an upstream etcd reads them for each handshake.
pub const SERVER_FILE: &str = "server.pem";
/// The same for connections between members.
pub const PEER_FILE: &str = "peer.pem";

/// What is required of a peer's certificate in the place of [`PEER_COMMON_NAME`], in a cluster that was
/// adopted with its certificates. The default is only a trusted CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerRules {
    /// etcd's `peer-cert-allowed-cn`.
    pub common_names: Vec<String>,
    /// etcd's `peer-cert-allowed-hostname`.
    pub hosts: Vec<String>,
    /// Whether the peer has to connect from an address in its certificate.
    pub checks_source_address: bool,
}

/// What a running node reports of its TLS. Certificates are named by their fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TlsReport {
    /// The CAs that all of its ports trust; `None` if no port verifies certificates.
    pub cas: Option<BTreeSet<String>>,
    /// Whether its engine reads the CAs only when it starts, as an upstream etcd does.
    pub needs_restart_for_cas: bool,
    /// Whether a client port with both schemes serves only TLS until the next start, which is a bug
    /// of some versions of etcd.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_plain_text: bool,
    /// The certificates that its ports present.
    pub certificates: BTreeSet<String>,
    /// Who has recently called in plain text on a client port that also serves TLS.
    pub plain_text_clients: BTreeSet<IpAddr>,
    /// The certificates of recent clients that end soon. Only the embedded engine knows them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ending_client_certificates: BTreeSet<EndingCertificate>,
}

/// The certificate of a client, which has ended or ends soon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndingCertificate {
    /// Its last moment, as in RFC 3339.
    pub ends_at: String,
    /// Its common name and serial number, for people.
    pub label: String,
    /// Where the client calls from.
    pub address: IpAddr,
}

impl TlsReport {
    /// Whether only a restart makes the node serve all its URLs, and trust exactly these CAs, which
    /// are unknown if empty.
    pub fn needs_restart(&self, cas: &BTreeSet<String>) -> bool {
        let differs = !cas.is_empty() && self.cas.as_ref().is_some_and(|it| it != cas);
        self.refuses_plain_text || self.needs_restart_for_cas && differs
    }
}
