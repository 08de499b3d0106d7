//! Lists the settings of etcd that have no effect. All others work, or are refused with a reason.

use std::collections::BTreeSet;

use quorate_cluster::known_settings;
use quorate_node::embedded::{Effect, setting_support};

use super::settings::refused;

/// The flags with which etcd's own tests start members, apart from the groups `discovery*` and
/// `distributed-tracing-*`, and from those in the lists below.
const COMMON: &str = "
    name listen-client-urls advertise-client-urls listen-peer-urls initial-advertise-peer-urls
    initial-cluster-token data-dir snapshot-count initial-cluster initial-cluster-state
    listen-client-http-urls listen-metrics-urls cert-file key-file trusted-ca-file client-cert-auth
    client-crl-file auto-tls peer-cert-file peer-key-file peer-trusted-ca-file peer-auto-tls
    peer-client-cert-auth peer-client-cert-file peer-client-key-file peer-cert-allowed-cn
    peer-cert-allowed-hostname cipher-suites tls-min-version tls-max-version force-new-cluster
    strict-reconfig-check heartbeat-interval election-timeout snapshot-catchup-entries
    quota-backend-bytes log-level metrics max-concurrent-streams corrupt-check-time
    compact-hash-check-time watch-progress-notify-interval warning-unary-request-duration
    feature-gates auto-compaction-mode auto-compaction-retention max-txn-ops max-request-bytes
    warning-apply-duration";

/// Settings that change speed, resources or log lines, and no answer to a client.
const TUNING: &str = "
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
    bootstrap-defrag-threshold-megabytes compaction-batch-limit compaction-sleep-interval
    discovery-keepalive-time discovery-keepalive-timeout downgrade-check-time
    grpc-keepalive-min-time initial-election-tick-advance log-package-levels logger max-snapshots
    max-wals memory-mlock next-cluster-version-compatible pre-vote raft-read-timeout
    raft-write-timeout socket-reuse-address stop-grpc-service-on-defrag
    txn-mode-write-with-shared-buffer unsafe-no-fsync v2-deprecation";

/// Settings whose feature fails with an error when it is first used.
const FAILING_VISIBLY: &str = "cors enable-pprof enable-v2 max-learners socket-reuse-port";

/// These are not refused, because 0.4 and etcd accept them. The warning names the risk.
const FORMERLY_ACCEPTED: &str = "enable-lease-checkpoint enable-lease-checkpoint-persist";

/// Settings for the details of a feature that is refused.
const DETAILS: &str = "
    distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate
    distributed-tracing-service-name log-rotation-config-json proxy-dial-timeout proxy-failure-wait
    proxy-read-timeout proxy-refresh-interval proxy-write-timeout";

#[test]
fn common_settings_work_and_only_the_listed_ones_are_ignored() {
    for name in COMMON.split_whitespace() {
        assert!(matches!(setting_support(name).unwrap().effect, Effect::Works(_)), "{name}");
    }
    let listed: BTreeSet<_> = [TUNING, FAILING_VISIBLY, FORMERLY_ACCEPTED, DETAILS]
        .into_iter()
        .flat_map(str::split_whitespace)
        .collect();
    for setting in known_settings().map(|name| setting_support(name).unwrap()) {
        let is_ignored = matches!(setting.effect, Effect::Ignored(_) | Effect::UpstreamOnly);
        assert!(!is_ignored || listed.contains(setting.name), "{setting:?}");
    }
}

#[test]
fn a_feature_whose_absence_would_go_unnoticed_is_refused() {
    for name in ["enable-distributed-tracing", "enable-log-rotation"] {
        let error = refused(&[&format!("--{name}")]);
        assert!(error.starts_with(name) && error.contains("leave it out"), "{error}");
    }
}
