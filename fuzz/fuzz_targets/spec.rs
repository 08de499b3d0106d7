//! Fuzz target: the spec, as a file that users write and as an object from the API server.
//!
//! - Bytes are decoded with the encoding that they declare.
//! - An error is one line.
//! - A valid spec that is printed and read again is the same. It resolves, and the configuration of
//!   every node can be written in each format and reads back the same.

#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use quorate_cluster::Wanted;
use quorate_cluster::WantedNode;
use quorate_cluster::render;
use quorate_cluster::render::RenderError;
use quorate_cluster::render::node_config;
use quorate_cluster::spec::EtcdCluster;
use quorate_cluster::spec::NodePorts;
use quorate_cluster::spec::SpecError;
use quorate_cluster::spec::parse_cluster_file;
use quorate_cluster::spec::parse_saved_spec;
use quorate_cluster::text::decode_text;

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = decode_text(bytes) else { return };
    let text = &*text;
    match parse_cluster_file(text, "f.yaml") {
        Ok(cluster) => check_cluster_file(&cluster),
        Err(error) => check_error(&error),
    }
    if let Ok(cluster) = serde_json::from_str::<EtcdCluster>(text) {
        match cluster.check_on_kubernetes() {
            Ok(()) => check_object(&cluster),
            Err(error) => check_error(&error),
        }
    }
});

fn check_error(error: &SpecError) {
    let text = error.to_string();
    assert!(!text.contains(char::is_control), "{text:?}");
}

fn check_cluster_file(cluster: &EtcdCluster) {
    let printed = serde_yaml::to_string(cluster).expect("a spec prints");
    assert_eq!(parse_saved_spec(&printed, "").as_ref(), Ok(cluster), "{printed}");
    let ports = NodePorts { peer: 1, client: 2 };
    let ports: BTreeMap<_, _> = cluster.node_names().into_iter().map(|it| (it, ports)).collect();
    check_rendering(&cluster.resolve(&ports).expect("a spec that was accepted resolves"));
}

fn check_object(cluster: &EtcdCluster) {
    let printed = serde_json::to_string(cluster).expect("a spec prints");
    let again: EtcdCluster = serde_json::from_str(&printed).expect("and reads back");
    assert_eq!(&again, cluster);
    // JSON allows more characters than YAML does.
    if !printed.contains(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}')) {
        assert_eq!(
            parse_saved_spec(&printed, "").as_ref(),
            Ok(cluster),
            "the two readers agree on {printed}"
        );
    }
    let place = |name: &str| WantedNode {
        peer_url: format!("http://{name}.svc:2380"),
        client_urls: vec![format!("http://{name}.svc:2379")],
    };
    let places: BTreeMap<_, _> =
        cluster.node_names().into_iter().map(|it| (it.clone(), place(&it.0))).collect();
    check_rendering(
        &cluster.resolve_on_kubernetes(&places).expect("a spec that was accepted resolves"),
    );
}

fn check_rendering(wanted: &Wanted) {
    for node in wanted.nodes.keys() {
        let config = node_config(wanted, &[], node, "/var/lib/etcd");
        let same = |again: Result<_, RenderError>| assert_eq!(again.as_ref().ok(), Some(&config));
        same(render::parse_env(&render::print_env(&config).expect("an environment file")));
        same(render::parse_flags_text(&render::print_flags(&config).expect("flags")));
        let unit = render::print_systemd(&config, "/usr/bin/etcd").expect("a unit");
        same(render::parse_systemd(&unit));
        match render::print_yaml(&config) {
            Ok(text) => same(render::parse_yaml(&text)),
            // Some settings of etcd exist only as flags.
            Err(RenderError::NotRepresentable { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}
