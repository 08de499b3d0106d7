//! The fields that keep an adopted cluster as it was: what they render, and what is refused.

use std::collections::BTreeMap;

use quorate_cluster::render::node_config;
use quorate_cluster::spec::{EtcdCluster, parse_cluster_file};
use quorate_cluster::tls::PeerIdentity;

const ADOPTED: &str = "tls: {issuer: {adopted: {}}}";

fn parse(hosts: &str, fields: &str) -> Result<EtcdCluster, String> {
    let text = format!(
        "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {{name: c}}\n\
         spec: {{nodes: [{{name: a, address: 'fd00::1'}}], hosts: {{{hosts}}}, {fields}}}"
    );
    parse_cluster_file(&text, "c.yaml").map_err(|it| it.to_string())
}

#[test]
fn listeners_and_the_rules_for_peers_are_kept_until_the_issuer_changes() {
    let hosts = "adopt: a1, ignoreCommonNames: true, extraClientUrls: ['http://127.0.0.1:2379'], \
        metricsUrls: ['https://$ADDRESS:2381']";
    let cluster =
        parse(hosts, &format!("{ADOPTED}, options: {{settings: {{peer-cert-allowed-cn: etcd}}}}"))
            .unwrap();
    for (identity, name, skips_address) in [
        (PeerIdentity::Adopted, Some("etcd"), false),
        (PeerIdentity::Any, None, true),
        (PeerIdentity::CommonName, Some("quorate-peer"), true),
    ] {
        let stage = cluster.spec.tls_goal().unwrap().with_peer_identity(identity);
        let wanted = cluster.resolve(&BTreeMap::new()).unwrap().with_tls(&stage, "/tls");
        let config = node_config(&wanted, &[], &"a".into(), "/data");
        let setting = |name: &str| config.extra.get(name).map(String::as_str);
        assert_eq!(config.listen_client_urls, ["https://[fd00::1]:2379", "http://127.0.0.1:2379"]);
        assert_eq!(setting("listen-metrics-urls"), Some("https://[fd00::1]:2381"));
        assert_eq!(
            (setting("trusted-ca-file"), setting("client-cert-auth")),
            (Some("/tls/ca.crt"), None)
        );
        assert_eq!(setting("peer-cert-allowed-cn"), name);
        assert_eq!(setting("peer-skip-client-san-verification").is_some(), skips_address);
    }
}

#[test]
fn what_could_not_listen_or_would_lock_out_the_agents_is_refused() {
    let restricted = "tls: {}, options: {settings: {client-cert-allowed-hostname: a}}";
    let only_peers = restricted.replace("tls: {}", "tls: {client: {mode: Disabled}}");
    parse("adopt: a1", &only_peers).expect("the setting has no effect without TLS for clients");
    for (hosts, fields, words) in [
        ("metricsUrls: ['http://10.0.0.1:2381']", "", "every host can listen on"),
        ("metricsUrls: ['http://0.0.0.0:2380']", "", "already use"),
        ("extraClientUrls: ['http://$ADDRESS:2379']", "tls: {}", "already use"),
        ("extraClientUrls: ['https://127.0.0.1:2379']", "", "needs TLS"),
        ("rootPasswordFile: pass", "", "not an absolute path"),
        ("ignoreCommonNames: true", "tls: {}, auth: {}", "ignoreCommonNames"),
        ("", ADOPTED, "needs spec.hosts.adopt"),
        ("adopt: a1", &format!("{ADOPTED}, auth: {{}}"), "change spec.tls.issuer first"),
        ("", "tls: {issuer: {kubeadm: {certificatesDir: pki}}}", "not an absolute path"),
        ("", "tls: {issuer: {kubeadm: {}}}, auth: {}", "change spec.tls.issuer first"),
        (
            "",
            "tls: {}, standby: {endpoints: ['https://a'], useOwnCertificate: true}",
            "that the source trusts",
        ),
        ("adopt: a1", restricted, "name no host"),
        ("adopt: a1, certificateCopies: [{directory: /a}]", ADOPTED, "own CA"),
        ("certificateCopies: [{directory: /a, user: root}]", "tls: {}", "gets no certificate"),
        ("certificateCopies: [{directory: /a}, {directory: /a/}]", "tls: {}", "another copy"),
    ] {
        let error = parse(hosts, fields).expect_err(words);
        assert!(error.contains(words), "{error}");
    }
}
