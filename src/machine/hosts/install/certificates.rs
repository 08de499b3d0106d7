//! Checks that this host's certificates work with the installed release, and with the other hosts.

use futures_util::future::join_all;
use quorate_agent::finding::Finding;
use quorate_agent::home::ClusterHome;
use quorate_agent::network::host_of;
use quorate_agent::port::AGENT_PORT;
use quorate_client::peer::PeerClient;
use quorate_cluster::spec::ClusterSpec;
use quorate_io::tls::managed::{
    self, AUTHORITY_FILE, Bundle, BundleName, Bundles, Issuer, Purpose,
};
use quorate_io::tls::{PLAIN_TEXT_REFUSAL, find_rejection};
use quorate_reconcile::certificates::{find_unusable, request_for, unix_time};

use super::Installation;
use super::other_hosts::TIMEOUT;

pub(super) fn check(spec: &ClusterSpec, home: &ClusterHome) -> Option<Finding> {
    // With the cluster's own CA, the agent replaces an unusable certificate when it starts.
    let stage = spec.tls_goal()?;
    if spec.tls_issuer().is_own() {
        return None;
    }

    let why = match home.read_bundles([BundleName::Members, BundleName::Root].into()) {
        Ok(bundles) => find_unusable(&bundles, &stage, unix_time())?,
        Err(error) => error.0,
    };
    let fix = "replace the file that spec.tls.issuer stands for, and wait until the running agent has copied it";
    Some(Finding::Error(format!("{why}; {fix}")))
}

/// Calls the other agents with a certificate of the given CA. A host that has a CA already is not
/// checked, because another one is then the beginning of a rotation.
pub(super) async fn check_ca(spec: &ClusterSpec, installation: &Installation) -> Option<Finding> {
    let Installation { wanted, ca, home, .. } = installation;
    let ca = ca.clone()?;
    if home.bundle_dir(&BundleName::Ca).exists() {
        return None;
    }

    let mut request = request_for(spec, wanted.defaults);
    let hosts = wanted.nodes.values().filter_map(|node| host_of(&node.peer_url));
    request.member_hosts.extend(hosts.clone().map(|host| host.trim_matches(['[', ']']).to_owned()));
    let issuer = Issuer::Shared(Bundle([(AUTHORITY_FILE.to_owned(), ca)].into()));
    let issued = managed::reconcile(&Bundles::default(), &issuer, &request, unix_time()).ok()?;
    let client = PeerClient::new(issued.bundles.connector(&Purpose::Peer, None).ok()?);

    let call = async |host: &str| {
        // An agent that answers in plain text does not depend on certificates yet.
        let url = |scheme| format!("{scheme}://{host}:{AGENT_PORT}/host");
        let plain = client.http_get(&url("http"), TIMEOUT).await.ok()?;
        if !plain.body.starts_with(PLAIN_TEXT_REFUSAL.as_bytes()) {
            return None;
        }

        let why = find_rejection(&client.http_get(&url("https"), TIMEOUT).await.err()?)?;
        Some(Finding::Error(format!(
            "the CA beside the cluster file does not work with {host}: {why}; copy \
             /etc/quorate/{}.ca.pem from there",
            wanted.name
        )))
    };
    join_all(hosts.map(call)).await.into_iter().flatten().next()
}
