//! Reaches the members of a cluster in Kubernetes as root, through `kubectl port-forward`.

use futures_util::future::join_all;
use quorate_cluster::tls::{TlsMode, TlsStatus, with_scheme};
use quorate_io::tls::Tls;
use tokio::process::Child;

use super::kubectl::find_cluster;
use super::port_forward::forward;
use crate::operator::cluster_client::ClusterClient;
use crate::operator::pods::client_ports;

pub(super) struct ForwardedMembers {
    /// The certificate of root, if the members serve TLS.
    pub(super) tls: Tls,
    /// Each node that has a pod, with its local URL or with why it has none.
    pub(super) urls: Vec<(String, anyhow::Result<String>)>,
    /// The ports are forwarded until these are dropped.
    pub(super) forwarders: Vec<Child>,
}

impl ForwardedMembers {
    pub(super) async fn open(kube: &ClusterClient, name: &str) -> anyhow::Result<ForwardedMembers> {
        let object = find_cluster(kube, name).await?;
        let (status, port) = (object.status.unwrap_or_default(), client_ports(&object.spec)[0]);
        let has_tls = serves_tls(status.tls.as_ref());
        let tls = if has_tls { kube.root_tls(name).await? } else { Tls::default() };
        let tunnels = status.members.iter().filter_map(|member| {
            let tunnel = forward(kube.namespace(), member.pod.as_deref()?, port);
            Some(async move { (member.name.to_string(), tunnel.await) })
        });
        let (mut urls, mut forwarders) = (Vec::new(), Vec::new());
        for (node, tunnel) in join_all(tunnels).await {
            let url = tunnel.map(|(address, process)| {
                forwarders.push(process);
                with_scheme(&address, has_tls)
            });
            urls.push((node, url));
        }
        Ok(ForwardedMembers { tls, urls, forwarders })
    }
}

pub(super) fn serves_tls(status: Option<&TlsStatus>) -> bool {
    status.is_some_and(|it| it.stage.client != TlsMode::Disabled)
}
