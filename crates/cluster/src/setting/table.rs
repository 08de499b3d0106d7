//! The table of all settings that etcd has from 3.4 to 3.7, with the kind of value and the key in a
//! config file of each.
//!
//! Source: etcd's server/embed/config.go and server/etcdmain/config.go of each minor version.

use ConfigFileKey::{ClientTls, NotInFile, PeerTls, TopLevel};
use ValueKind::{Bool, Duration, Int, List, Text};

/// The kind of value that a setting has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// Any text. etcd treats lists of URLs as text too.
    Text,
    /// `true` or `false`.
    Bool,
    /// A whole number.
    Int,
    /// A Go duration such as `5s`. In a config file it is a whole number of nanoseconds.
    Duration,
    /// Texts, separated by commas. In a config file it is a YAML list.
    List,
}

/// The key of a setting in etcd's config file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFileKey {
    /// At the top level of the file, under the flag name of the setting.
    TopLevel,
    /// In the section `client-transport-security`, under this name.
    ClientTls(&'static str),
    /// In the section `peer-transport-security`, under this name.
    PeerTls(&'static str),
    /// The setting is given as a flag or an environment variable instead, because not every version
    /// of etcd reads it from a config file.
    NotInFile,
}

/// One setting of etcd.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name of its flag, without dashes.
    pub name: &'static str,
    /// The kind of its value.
    pub kind: ValueKind,
    /// The key of the setting in a config file.
    pub file_key: ConfigFileKey,
    /// The first and the last minor version of etcd 3 that has the flag, from 4 to 7. Both are 0 if
    /// only the embedded engine has it.
    pub versions: (u8, u8),
}

const NO_VERSION: (u8, u8) = (0, 0);

/// The setting with this flag name, without dashes, if etcd has one.
pub fn find_setting(name: &str) -> Option<Setting> {
    let at = SETTINGS.binary_search_by_key(&name, |entry| entry.0).ok()?;
    let (name, kind, file_key, versions) = SETTINGS[at];
    Some(Setting { name, kind, file_key, versions })
}

/// True if any etcd from 3.4 to 3.7 has a setting with this flag name, without dashes.
pub fn is_known_setting(name: &str) -> bool {
    find_setting(name).is_some()
}

/// The flag names of all settings, without dashes, in alphabetical order.
pub fn known_settings() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|entry| entry.0)
}

/// True for a setting whose value is `true` or `false`. Its flag may be given without a value.
pub fn is_bool_setting(name: &str) -> bool {
    find_setting(name).is_some_and(|setting| setting.kind == Bool)
}

/// The name of the setting that was probably meant by `name`: the most similar one, if few enough
/// letters differ.
///
/// ```
/// # use quorate_cluster::similar_setting;
/// assert_eq!(similar_setting("heartbeat-intervall"), Some("heartbeat-interval"));
/// assert_eq!(similar_setting("colour"), None);
/// ```
pub fn similar_setting(name: &str) -> Option<&'static str> {
    known_settings()
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .min()
        .filter(|(distance, known)| *distance <= 1.max(known.len().min(name.len()) / 4))
        .map(|(_, known)| known)
}

/// Name, kind, config file key and minor versions of each setting. Sorted by name, because
/// [`find_setting`] uses a binary search.
#[rustfmt::skip]
const SETTINGS: &[(&str, ValueKind, ConfigFileKey, (u8, u8))] = &[
    ("advertise-client-urls", Text, TopLevel, (4, 7)),
    ("auth-token", Text, TopLevel, (4, 7)),
    ("auth-token-ttl", Int, TopLevel, (4, 7)),
    ("auto-compaction-mode", Text, TopLevel, (4, 7)),
    ("auto-compaction-retention", Text, TopLevel, (4, 7)),
    ("auto-tls", Bool, ClientTls("auto-tls"), (4, 7)),
    ("backend-batch-interval", Duration, TopLevel, (4, 7)),
    ("backend-batch-limit", Int, TopLevel, (4, 7)),
    ("backend-bbolt-freelist-type", Text, TopLevel, (5, 7)),
    ("bcrypt-cost", Int, TopLevel, (4, 7)),
    ("bootstrap-defrag-threshold-megabytes", Int, TopLevel, (6, 7)),
    ("cert-file", Text, ClientTls("cert-file"), (4, 7)),
    ("cipher-suites", List, TopLevel, (4, 7)),
    ("client-cert-allowed-hostname", Text, NotInFile, (4, 7)),
    ("client-cert-auth", Bool, ClientTls("client-cert-auth"), (4, 7)),
    ("client-cert-file", Text, ClientTls("client-cert-file"), (5, 7)),
    ("client-cert-optional", Bool, ClientTls("client-cert-optional"), NO_VERSION),
    ("client-crl-file", Text, NotInFile, (4, 7)),
    ("client-key-file", Text, ClientTls("client-key-file"), (5, 7)),
    ("compact-hash-check-time", Duration, TopLevel, (6, 7)),
    ("compaction-batch-limit", Int, TopLevel, (6, 7)),
    ("compaction-sleep-interval", Duration, TopLevel, (6, 7)),
    ("corrupt-check-time", Duration, TopLevel, (6, 7)),
    ("cors", Text, TopLevel, (4, 7)),
    ("data-dir", Text, TopLevel, (4, 7)),
    ("debug", Bool, TopLevel, (4, 4)),
    ("discovery", Text, TopLevel, (4, 6)),
    ("discovery-cacert", Text, NotInFile, (6, 7)),
    ("discovery-cert", Text, NotInFile, (6, 7)),
    ("discovery-dial-timeout", Duration, NotInFile, (6, 7)),
    ("discovery-endpoints", List, NotInFile, (6, 7)),
    ("discovery-fallback", Text, TopLevel, (4, 7)),
    ("discovery-insecure-skip-tls-verify", Bool, NotInFile, (6, 7)),
    ("discovery-insecure-transport", Bool, NotInFile, (6, 7)),
    ("discovery-keepalive-time", Duration, NotInFile, (6, 7)),
    ("discovery-keepalive-timeout", Duration, NotInFile, (6, 7)),
    ("discovery-key", Text, NotInFile, (6, 7)),
    ("discovery-password", Text, NotInFile, (6, 7)),
    ("discovery-proxy", Text, TopLevel, (4, 6)),
    ("discovery-request-timeout", Duration, NotInFile, (6, 7)),
    ("discovery-srv", Text, TopLevel, (4, 7)),
    ("discovery-srv-name", Text, TopLevel, (4, 7)),
    ("discovery-token", Text, NotInFile, (6, 7)),
    ("discovery-user", Text, NotInFile, (6, 7)),
    ("distributed-tracing-address", Text, TopLevel, (6, 7)),
    ("distributed-tracing-instance-id", Text, TopLevel, (6, 7)),
    ("distributed-tracing-sampling-rate", Int, TopLevel, (6, 7)),
    ("distributed-tracing-service-name", Text, TopLevel, (6, 7)),
    ("downgrade-check-time", Duration, TopLevel, (6, 7)),
    ("election-timeout", Int, TopLevel, (4, 7)),
    ("enable-distributed-tracing", Bool, TopLevel, (6, 7)),
    ("enable-grpc-gateway", Bool, TopLevel, (4, 7)),
    ("enable-log-rotation", Bool, TopLevel, (5, 7)),
    ("enable-pprof", Bool, TopLevel, (4, 7)),
    ("enable-v2", Bool, TopLevel, (4, 5)),
    ("experimental-backend-bbolt-freelist-type", Text, TopLevel, (4, 4)),
    ("experimental-bootstrap-defrag-threshold-megabytes", Int, TopLevel, (5, 6)),
    ("experimental-compact-hash-check-enabled", Bool, TopLevel, (5, 6)),
    ("experimental-compact-hash-check-time", Duration, TopLevel, (5, 6)),
    ("experimental-compaction-batch-limit", Int, TopLevel, (4, 6)),
    ("experimental-compaction-sleep-interval", Duration, TopLevel, (5, 6)),
    ("experimental-corrupt-check-time", Duration, TopLevel, (4, 6)),
    ("experimental-distributed-tracing-address", Text, TopLevel, (5, 6)),
    ("experimental-distributed-tracing-instance-id", Text, TopLevel, (5, 6)),
    ("experimental-distributed-tracing-sampling-rate", Int, TopLevel, (5, 6)),
    ("experimental-distributed-tracing-service-name", Text, TopLevel, (5, 6)),
    ("experimental-downgrade-check-time", Duration, TopLevel, (5, 6)),
    ("experimental-enable-distributed-tracing", Bool, TopLevel, (5, 6)),
    ("experimental-enable-lease-checkpoint", Bool, TopLevel, (4, 6)),
    ("experimental-enable-lease-checkpoint-persist", Bool, TopLevel, (4, 6)),
    ("experimental-enable-v2v3", Text, TopLevel, (4, 5)),
    ("experimental-initial-corrupt-check", Bool, TopLevel, (4, 6)),
    ("experimental-memory-mlock", Bool, TopLevel, (5, 6)),
    ("experimental-peer-skip-client-san-verification", Bool, NotInFile, (4, 6)),
    ("experimental-snapshot-catchup-entries", Int, NotInFile, (5, 6)),
    ("experimental-stop-grpc-service-on-defrag", Bool, TopLevel, (5, 6)),
    ("experimental-txn-mode-write-with-shared-buffer", Bool, TopLevel, (5, 6)),
    ("experimental-warning-apply-duration", Duration, TopLevel, (4, 6)),
    ("experimental-warning-unary-request-duration", Duration, TopLevel, (6, 6)),
    ("experimental-watch-progress-notify-interval", Duration, TopLevel, (4, 6)),
    ("feature-gates", Text, TopLevel, (6, 7)),
    ("force-new-cluster", Bool, TopLevel, (4, 7)),
    ("grpc-keepalive-interval", Duration, TopLevel, (4, 7)),
    ("grpc-keepalive-min-time", Duration, TopLevel, (4, 7)),
    ("grpc-keepalive-timeout", Duration, TopLevel, (4, 7)),
    ("heartbeat-interval", Int, TopLevel, (4, 7)),
    ("host-whitelist", Text, TopLevel, (4, 7)),
    ("initial-advertise-peer-urls", Text, TopLevel, (4, 7)),
    ("initial-cluster", Text, TopLevel, (4, 7)),
    ("initial-cluster-state", Text, TopLevel, (4, 7)),
    ("initial-cluster-token", Text, TopLevel, (4, 7)),
    ("initial-election-tick-advance", Bool, TopLevel, (4, 7)),
    ("key-file", Text, ClientTls("key-file"), (4, 7)),
    ("listen-client-http-urls", Text, TopLevel, (4, 7)),
    ("listen-client-urls", Text, TopLevel, (4, 7)),
    ("listen-metrics-urls", Text, TopLevel, (4, 7)),
    ("listen-peer-urls", Text, TopLevel, (4, 7)),
    ("log-format", Text, TopLevel, (6, 7)),
    ("log-level", Text, TopLevel, (4, 7)),
    ("log-output", List, TopLevel, (4, 4)),
    ("log-outputs", List, TopLevel, (4, 7)),
    ("log-package-levels", Text, TopLevel, (4, 4)),
    ("log-rotation-config-json", Text, TopLevel, (5, 7)),
    ("logger", Text, TopLevel, (4, 7)),
    ("max-concurrent-streams", Int, TopLevel, (4, 7)),
    ("max-learners", Int, TopLevel, (6, 7)),
    ("max-request-bytes", Int, TopLevel, (4, 7)),
    ("max-snapshots", Int, TopLevel, (4, 7)),
    ("max-txn-ops", Int, TopLevel, (4, 7)),
    ("max-wals", Int, TopLevel, (4, 7)),
    ("memory-mlock", Bool, TopLevel, (6, 7)),
    ("metrics", Text, TopLevel, (4, 7)),
    ("name", Text, TopLevel, (4, 7)),
    ("next-cluster-version-compatible", Bool, TopLevel, (4, 4)),
    ("peer-auto-tls", Bool, PeerTls("auto-tls"), (4, 7)),
    ("peer-cert-allowed-cn", Text, NotInFile, (4, 7)),
    ("peer-cert-allowed-hostname", Text, NotInFile, (4, 7)),
    ("peer-cert-file", Text, PeerTls("cert-file"), (4, 7)),
    ("peer-client-cert-auth", Bool, PeerTls("client-cert-auth"), (4, 7)),
    ("peer-client-cert-file", Text, PeerTls("client-cert-file"), (5, 7)),
    ("peer-client-key-file", Text, PeerTls("client-key-file"), (5, 7)),
    ("peer-crl-file", Text, NotInFile, (4, 7)),
    ("peer-key-file", Text, PeerTls("key-file"), (4, 7)),
    ("peer-skip-client-san-verification", Bool, NotInFile, (6, 7)),
    ("peer-trusted-ca-file", Text, PeerTls("trusted-ca-file"), (4, 7)),
    ("pre-vote", Bool, TopLevel, (4, 7)),
    ("proxy", Text, TopLevel, (4, 5)),
    ("proxy-dial-timeout", Int, TopLevel, (4, 5)),
    ("proxy-failure-wait", Int, TopLevel, (4, 5)),
    ("proxy-read-timeout", Int, TopLevel, (4, 5)),
    ("proxy-refresh-interval", Int, TopLevel, (4, 5)),
    ("proxy-write-timeout", Int, TopLevel, (4, 5)),
    ("quota-backend-bytes", Int, TopLevel, (4, 7)),
    ("raft-read-timeout", Duration, NotInFile, (5, 7)),
    ("raft-write-timeout", Duration, NotInFile, (5, 7)),
    ("self-signed-cert-validity", Int, TopLevel, (5, 7)),
    ("snapshot-catchup-entries", Int, TopLevel, (6, 7)),
    ("snapshot-count", Int, TopLevel, (4, 7)),
    ("socket-reuse-address", Bool, NotInFile, (5, 7)),
    ("socket-reuse-port", Bool, NotInFile, (5, 7)),
    ("standby-allow-weaker-protection", Bool, TopLevel, NO_VERSION),
    ("standby-compare-schedule", Text, TopLevel, NO_VERSION),
    ("standby-credentials-dir", Text, TopLevel, NO_VERSION),
    ("standby-endpoints", Text, TopLevel, NO_VERSION),
    ("standby-relay", Bool, TopLevel, NO_VERSION),
    ("standby-use-own-certificate", Bool, TopLevel, NO_VERSION),
    ("strict-reconfig-check", Bool, TopLevel, (4, 7)),
    ("tls-max-version", Text, TopLevel, (4, 7)),
    ("tls-min-version", Text, TopLevel, (4, 7)),
    ("trusted-ca-file", Text, ClientTls("trusted-ca-file"), (4, 7)),
    ("unsafe-no-fsync", Bool, TopLevel, (4, 7)),
    ("v2-deprecation", Text, TopLevel, (5, 7)),
    ("wal-dir", Text, TopLevel, (4, 7)),
    ("warning-apply-duration", Duration, TopLevel, (6, 7)),
    ("warning-unary-request-duration", Duration, TopLevel, (6, 7)),
    ("watch-progress-notify-interval", Duration, TopLevel, (6, 7)),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_so_that_every_entry_is_found() {
        assert!(SETTINGS.is_sorted_by(|a, b| a.0 < b.0));
        assert!(known_settings().all(is_known_setting));
    }
}
