//! Decodes the few fields of stored objects that an undelete needs.
//!
//! Built-in objects are protobuf in an envelope, or JSON with `--storage-media-type`. Custom resources
//! are JSON, or CBOR with the feature gate `CBORServingAndStorage`. Any of them may be encrypted.
//! The tags are those in `generated.proto` of `k8s.io/api` and `k8s.io/apimachinery`, which never
//! change within a version of an API. prost refuses over 100 levels of nesting, and `serde_json` skips
//! unknown fields without recursion.

use prost::Message;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};

const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
const CBOR_MAGIC: &[u8] = b"\xd9\xd9\xf7";
/// Is followed by `PROVIDER:VERSION:KEY:`.
const ENCRYPTED_MAGIC: &[u8] = b"k8s:enc:";
const MAX_NAME_BYTES: usize = 253;

/// Why a value cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Undecodable {
    #[error("encrypted with {provider} and the key {key}")]
    Encrypted { provider: String, key: String },
    #[error("stored as CBOR")]
    Cbor,
    #[error("stored in an unknown format")]
    Unknown,
}

pub(super) fn decode<T: Message + Default + DeserializeOwned>(
    value: &[u8],
) -> Result<T, Undecodable> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) {
        let envelope = Envelope::decode(envelope).ok().filter(|it| it.content_encoding.is_empty());
        envelope.and_then(|it| T::decode(&it.raw?[..]).ok()).ok_or(Undecodable::Unknown)
    } else if let Some(rest) = value.strip_prefix(ENCRYPTED_MAGIC) {
        let text = |it: &[u8]| it[..it.len().min(MAX_NAME_BYTES)].escape_ascii().to_string();
        match rest.splitn(4, |it| *it == b':').collect::<Vec<_>>()[..] {
            [provider, _, key, _] => {
                Err(Undecodable::Encrypted { provider: text(provider), key: text(key) })
            }
            _ => Err(Undecodable::Unknown),
        }
    } else if value.starts_with(CBOR_MAGIC) {
        Err(Undecodable::Cbor)
    } else if value.starts_with(b"{") {
        serde_json::from_slice(value).map_err(|_| Undecodable::Unknown)
    } else {
        Err(Undecodable::Unknown)
    }
}

/// `runtime.Unknown`.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "vec", optional, tag = "2")]
    raw: Option<Vec<u8>>,
    #[prost(string, tag = "3")]
    content_encoding: String,
}

/// Defines structs that are decoded from both protobuf and JSON.
macro_rules! objects {
    ($($(#[$doc:meta])* struct $name:ident { $($fields:tt)* })*) => {$(
        $(#[$doc])*
        #[derive(Message, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(super) struct $name { $($fields)* }
    )*};
}

objects! {
    /// An object of any kind.
    struct Object {
        #[prost(message, required, tag = "1")]
        pub metadata: Metadata,
    }

    struct Metadata {
        #[prost(string, tag = "5")]
        pub uid: String,
        #[prost(message, optional, tag = "9")]
        pub deletion_timestamp: Option<Time>,
        #[prost(message, repeated, tag = "13")]
        pub owner_references: Vec<Owner>,
    }

    struct Owner {
        #[prost(string, tag = "1")]
        pub kind: String,
        #[prost(string, tag = "3")]
        pub name: String,
        #[prost(string, tag = "4")]
        pub uid: String,
        #[prost(bool, tag = "6")]
        pub controller: bool,
    }

    struct Service {
        #[prost(message, required, tag = "2")]
        pub spec: ServiceSpec,
    }

    struct ServiceSpec {
        #[prost(message, repeated, tag = "1")]
        pub ports: Vec<ServicePort>,
        #[prost(string, tag = "3")]
        #[serde(rename = "clusterIP")]
        pub cluster_ip: String,
        #[prost(string, tag = "4")]
        #[serde(rename = "type")]
        pub kind: String,
        #[prost(int32, tag = "12")]
        pub health_check_node_port: i32,
        #[prost(string, repeated, tag = "18")]
        #[serde(rename = "clusterIPs")]
        pub cluster_ips: Vec<String>,
    }

    struct ServicePort {
        #[prost(int32, tag = "5")]
        pub node_port: i32,
    }

    /// The allocation of a Service's address, by default since Kubernetes 1.33.
    struct Address {
        #[prost(message, required, tag = "2")]
        pub spec: AddressSpec,
    }

    struct AddressSpec {
        #[prost(message, required, tag = "1")]
        pub parent_ref: Parent,
    }

    #[derive(PartialEq)]
    struct Parent {
        #[prost(string, tag = "2")]
        pub resource: String,
        #[prost(string, tag = "3")]
        pub namespace: String,
        #[prost(string, tag = "4")]
        pub name: String,
    }

    struct Claim {
        #[prost(message, required, tag = "2")]
        pub spec: ClaimSpec,
    }

    struct ClaimSpec {
        #[prost(string, tag = "3")]
        pub volume_name: String,
    }

    struct Volume {
        #[prost(message, required, tag = "1")]
        pub metadata: Metadata,
        #[prost(message, required, tag = "2")]
        pub spec: VolumeSpec,
        #[prost(message, required, tag = "3")]
        pub status: VolumeStatus,
    }

    struct VolumeSpec {
        #[prost(message, optional, tag = "4")]
        pub claim_ref: Option<ClaimReference>,
        #[prost(string, tag = "5")]
        pub persistent_volume_reclaim_policy: String,
    }

    struct VolumeStatus {
        #[prost(string, tag = "1")]
        pub phase: String,
    }

    struct ClaimReference {
        #[prost(string, tag = "2")]
        pub namespace: String,
        #[prost(string, tag = "3")]
        pub name: String,
        #[prost(string, tag = "4")]
        pub uid: String,
    }

    struct Job {
        #[prost(message, required, tag = "3")]
        pub status: JobStatus,
    }

    struct JobStatus {
        #[prost(int32, tag = "4")]
        pub active: i32,
    }

    struct Lease {
        #[prost(message, required, tag = "2")]
        pub spec: LeaseSpec,
    }

    struct LeaseSpec {
        #[prost(string, tag = "1")]
        pub holder_identity: String,
        #[prost(int32, tag = "2")]
        pub lease_duration_seconds: i32,
    }
}

/// A time, of which it only matters whether it is set.
#[derive(Message)]
pub(super) struct Time {}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Time {})
    }
}

pub(super) fn decode_metadata(value: &[u8]) -> Result<Metadata, Undecodable> {
    // Every stored object has a UID, so a value without one was misunderstood.
    let metadata = decode::<Object>(value)?.metadata;
    if metadata.uid.is_empty() { Err(Undecodable::Unknown) } else { Ok(metadata) }
}

impl Metadata {
    pub(super) fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

impl ServiceSpec {
    /// The cluster IPs in the form that names their allocations. A headless Service has none.
    pub(super) fn addresses(&self) -> Vec<String> {
        let all = std::iter::once(&self.cluster_ip).chain(&self.cluster_ips);
        let all = all.filter_map(|it| it.parse::<std::net::IpAddr>().ok());
        let mut addresses: Vec<_> = all.map(|it| it.to_string()).collect();
        addresses.dedup();
        addresses
    }

    /// What no other Service may have, in words.
    pub(super) fn allocations(&self) -> impl Iterator<Item = String> {
        let ports = self.ports.iter().map(|it| it.node_port).chain([self.health_check_node_port]);
        let ports = ports.filter(|it| *it != 0).map(|it| format!("node port {it}"));
        self.addresses().into_iter().chain(ports)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_decoded_is_named() {
        let nested = format!(r#"{{"spec":{}"#, "[".repeat(100_000));
        for (value, expected) in [
            (&b"k8s:enc:kms:v2:vault:\xff:"[..], "encrypted with kms and the key vault"),
            (b"\xd9\xd9\xf7\xa0", "stored as CBOR"),
            (b"k8s\0\x12\x7f", "stored in an unknown format"),
            (b"k8s\0", "stored in an unknown format"),
            (b"{}", "stored in an unknown format"),
            (nested.as_bytes(), "stored in an unknown format"),
        ] {
            assert_eq!(decode_metadata(value).unwrap_err().to_string(), expected);
        }
    }
}
