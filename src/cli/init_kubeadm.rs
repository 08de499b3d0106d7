//! The texts of `quorate init kubeadm`: the cluster file, and the steps that move kubeadm's etcd with it.

use std::path::Path;

use quorate_cluster::spec::{ClusterSpec, EtcdCluster};
use quorate_cluster::yaml::to_yaml_text;

use super::BadInput;
use super::next_command::shell_quote;
use crate::hosts::checks::check_host_spec;
use crate::hosts::{HostSpec, KubeadmMove};

/// Returns the cluster file and the steps. `file` is the name of the former, quoted for a shell.
pub(super) fn describe(manifest: &Path, file: &str) -> anyhow::Result<(String, String)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let found = runtime.block_on(KubeadmMove::read(manifest)).map_err(BadInput)?;
    let spec = ClusterSpec { standby: Some(found.standby.clone()), ..found.cluster.spec.clone() };
    let whole = EtcdCluster { spec, ..found.cluster.clone() };
    let checked = HostSpec::new(&whole)
        .map_err(|error| BadInput(format!("no valid file describes this cluster: {error}")))?;
    check_host_spec(&whole, &checked.wanted, None)?;
    // The standby comes last, so that the last step can cut it off.
    let standby = to_yaml_text(&found.standby)?.trim_end().replace('\n', "\n    ");
    let text = format!("{}  standby:\n    {standby}\n", to_yaml_text(&found.cluster)?);
    Ok((text, describe_steps(&found, &std::path::absolute(manifest)?, file)))
}

fn describe_steps(found: &KubeadmMove, manifest: &Path, file: &str) -> String {
    let (port, pki) = (KubeadmMove::CLIENT_PORT, found.issuer.directory());
    let nodes = found.cluster.spec.nodes.as_deref().unwrap_or_default();
    let url = |address: &str| {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        format!("https://{host}:{port}")
    };
    let endpoints: Vec<_> = nodes.iter().map(|it| url(&it.address)).collect();
    let endpoints = serde_json::json!(endpoints);
    let path = |name: &str| serde_json::json!(format!("{pki}/{name}"));
    let [ca, certificate, key] =
        ["etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key"].map(path);
    let api_server = shell_quote(&manifest.with_file_name("kube-apiserver.yaml"));
    let outside = shell_quote(manifest.ancestors().nth(2).unwrap_or(manifest));
    let manifest = shell_quote(manifest);
    let simpler = match nodes.len() {
        1 => "A single member needs no standby: the image for kubeadm imports its data in place.\n",
        _ => "",
    };
    format!(
        "Nothing else was changed. {simpler}Save a snapshot, and go on as root. Run no `kubeadm upgrade` or `join` meanwhile.

1. On each control-plane node, write the file as you did here, and start the standby:
     quorate install -f {file}

2. On one node, repeat this until it finds no obstacle:
     quorate promote --check

3. On one node after the other, connect the API server to the standby, and wait until it is ready again:
     sed -i 's|--etcd-servers=.*|--etcd-servers=https://127.0.0.1:{port}|' {api_server}

4. On one node, make the switch, which cannot be undone:
     quorate promote

5. Tell kubeadm. In its ClusterConfiguration, replace all of `etcd` by the lines below:
     kubectl -n kube-system edit configmap kubeadm-config

    etcd:
      external:
        endpoints: {endpoints}
        caFile: {ca}
        certFile: {certificate}
        keyFile: {key}

6. On each node, stop etcd for good, and take the standby out of the file:
     mv {manifest} {outside}
     sed -i '/^  standby:/,$d' /etc/quorate/cluster.yaml

From step 5 on, `kubeadm upgrade` and `kubeadm certs renew all` leave out etcd's certificates. Renew them
as docs/kubeadm.md says, before `quorate status` warns of their end."
    )
}
