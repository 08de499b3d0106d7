//! `spec.maintenance.compactWhenFull` on one machine. `tests/clients/` has it with a real Kubernetes.

use std::time::Duration;

use quorate_testkit::cluster::{Cluster, SOON};
use quorate_testkit::member::Engine;
use quorate_testkit::wait::eventually;
use quorate_testkit::{on_both_engines, wire};

on_both_engines![a_quota_full_of_history_frees_itself_only_for_kubernetes_or_on_request];

fn a_quota_full_of_history_frees_itself_only_for_kubernetes_or_on_request(engine: Engine) {
    let mut cluster = Cluster::declared_on(engine, 1);
    cluster.spec.options.push("quotaBackendBytes: 4194304".to_owned());
    cluster.write_spec();
    cluster.up();
    let endpoints = cluster.endpoints();
    let put = |key: &str| eventually("room", SOON, || wire::put(&endpoints, key, b"0"));
    let first = format!("--rev={}", put("kept"));
    wire::use_up_quota(&endpoints);
    cluster.told_in_order(&["writes are refused"]);
    // With the key, the next turn would compact.
    std::thread::sleep(Duration::from_millis(1500));
    assert!(cluster.etcdctl_says(3, &["get", "kept", &first]).contains("kept"));

    cluster.declare(&["maintenance: {compactWhenFull: Always}"]);
    cluster.told_in_order(&["% of the quota is in use)", "disarm the alarm NOSPACE"]);
    cluster.kill_up();
    let revision = put("compact_rev_key");
    wire::use_up_quota(&endpoints);
    cluster.declare(&[]);
    cluster.start_up(&[]);
    put("after");
    let refusal = cluster.etcdctl(3, &["get", "kept", &format!("--rev={revision}")]).text();
    assert!(refusal.contains("has been compacted"), "{refusal}");
    assert!(cluster.etcdctl_says(3, &["get", "kept"]).contains("kept"));
}
