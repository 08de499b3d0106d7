//! The founding barrier: before a new cluster starts, its nodes wait here for each other, so that
//! no node creates a cluster alone (safety 2). A *founding* is the decision to create a cluster
//! with certain nodes.
//!
//! Until its engine takes over the peer port, each node of the new cluster answers there in which
//! founding it takes part and how far it is:
//!
//! ```text
//! empty    this node has no data and has never started
//! agreed   every other node has answered `empty` or `agreed` for the same founding
//! ```
//!
//! A node leaves the barrier and starts its engine as `new` once it has agreed and every other node
//! has answered `agreed`. It also leaves if it has agreed and the engine of another node already
//! runs in the new cluster, because that engine started only after all nodes had agreed. So no
//! engine starts before every listed node has confirmed that it is empty. A node that comes back
//! later with an emptied disk finds running engines, and is refused. The other nodes do not wait
//! for it.
//!
//! The agreement, called *promise*, has to outlive the process. It is written to the disk before
//! the node answers `agreed`, and is kept until its engine has started. A node that was killed in
//! between has never run a member, so it may still start as `new` even if other members already
//! run. If that were not allowed and two of three nodes were killed at the barrier, the third would
//! run alone and never have a quorum.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::refusal::StartRefusal;
use futures_util::future::join_all;
use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use quorate_client::ClientError;
use quorate_client::peer::PeerClient;
use quorate_cluster::{ClusterId, EtcdVersion, ExitKind, FoundingId, MemberId, root_cause};
use quorate_io::sockets;
use quorate_io::tls::{Listener, PLAIN_TEXT_REFUSAL, Tls};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::waiting::WaitReminder;
use crate::{listen_urls, notify, state_page};

/// The HTTP path at which a node that waits at the barrier answers on its peer port.
const FOUNDING_PATH: &str = "/quorate/founding";
/// The pause between two rounds in which all other nodes are asked.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long one node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How far a node at the founding barrier is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FoundingPhase {
    /// It has no data and has never started.
    Empty,
    /// Every other node has answered that it is empty or has agreed.
    Agreed,
}

/// What a node at the founding barrier answers on its peer port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingAnswer {
    /// The ID of the founding in which the node takes part.
    pub founding: FoundingId,
    /// The name of the answering node.
    pub node: String,
    /// How far the node is: empty, or agreed.
    pub phase: FoundingPhase,
    /// The version of the node's engine, if that is an upstream etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdVersion>,
}

/// The cluster that is to be created, and its nodes.
#[derive(Clone, Debug)]
pub struct FoundingPlan {
    /// The ID of the decision to create this cluster.
    pub founding: FoundingId,
    /// The ID that the cluster will have.
    pub cluster: ClusterId,
    /// This node's name.
    pub node: String,
    /// The ID of the member that will run on this node.
    pub member: MemberId,
    /// The version of the node's engine, if that is an upstream etcd.
    pub etcd: Option<EtcdVersion>,
    /// The URLs on which this node listens for peers.
    pub listen_urls: Vec<String>,
    /// The certificates for the `https://` peer URLs of this node and of the others.
    pub tls: Tls,
    /// The peer URLs of the other nodes, by node name.
    pub other_peer_urls: BTreeMap<String, Vec<String>>,
}

/// What another node answered, at one of its peer URLs or at all of them taken together.
enum PeerReply {
    /// It waits at the barrier for the same new cluster.
    Founding(FoundingPhase),
    /// It gave no usable answer, for this reason.
    NoAnswer(String),
    /// Its engine already runs, and answered at this URL.
    RunningEngine(String),
}

/// Waits until all nodes of the new cluster have agreed to start it, without a time limit.
/// `has_promised` says that this node has agreed in an earlier run and has not started its engine
/// since. Otherwise, `promise` is called before this node agrees, and records that on the disk.
///
/// # Errors
///
/// [`StartRefusal`] if the peer port is in use, if another node takes part in another founding or
/// in an existing cluster, or if `promise` fails.
pub async fn wait_for_agreement(
    plan: &FoundingPlan,
    has_promised: bool,
    promise: impl FnOnce() -> Result<(), StartRefusal>,
) -> Result<(), StartRefusal> {
    let first = if has_promised { FoundingPhase::Agreed } else { FoundingPhase::Empty };
    let phase = Arc::new(Mutex::new(first));

    // The server stops when this is dropped, because the engine needs the port as soon as this
    // function returns.
    let mut server = JoinSet::new();
    let urls = listen_urls::one_per_port(&plan.listen_urls);
    let listening = sockets::listen(listen_urls::bind_sockets(&urls)?)?;
    for (socket, url) in listening.into_iter().zip(&urls) {
        let listener = Listener { socket, tls: tls_of_port(url, &plan.tls)? };
        server.spawn(serve_founding_answers(listener, plan.clone(), Arc::clone(&phase)));
    }

    let mut phases: BTreeMap<&str, FoundingPhase> = BTreeMap::new();
    let mut has_agreed = has_promised;
    let mut rounds_since_agreed = 0;
    let mut is_founded = false;
    let mut promise = if has_promised { None } else { Some(promise) };
    let mut reminder = WaitReminder::new();
    loop {
        let mut unanswered = Vec::new();
        let asked = plan.other_peer_urls.iter();
        let asked = asked.map(|(name, urls)| async move { (name, ask_node(plan, urls).await) });
        for (name, answer) in join_all(asked).await {
            match answer? {
                PeerReply::Founding(phase) => {
                    phases.insert(name, phase);
                }
                // That node can only have left the barrier after every node had agreed.
                PeerReply::RunningEngine(_) if has_agreed => is_founded = true,
                PeerReply::RunningEngine(url) => {
                    return Err(refuse_existing_cluster(plan, &url).await);
                }
                // A node that has agreed still counts if it does not answer now. One that was only
                // empty does not, because it may never come back.
                PeerReply::NoAnswer(_)
                    if phases.get(name.as_str()) == Some(&FoundingPhase::Agreed) => {}
                PeerReply::NoAnswer(why) => {
                    phases.remove(name.as_str());
                    unanswered.push(format!("{name} at {why}"));
                }
            }
        }

        if is_founded {
            break;
        }
        if phases.len() == plan.other_peer_urls.len() {
            if let Some(promise) = promise.take() {
                promise()?;
            }
            has_agreed = true;
            *phase.lock().unwrap_or_else(PoisonError::into_inner) = FoundingPhase::Agreed;

            // This node answers for two more rounds, so that the others learn that it has agreed.
            // Otherwise they would wait until its engine runs, which takes long on a slow disk.
            rounds_since_agreed += 1;
            let is_known = rounds_since_agreed > 2 || plan.other_peer_urls.is_empty();
            if is_known && phases.values().all(|phase| *phase == FoundingPhase::Agreed) {
                break;
            }
        }

        if !unanswered.is_empty() {
            let unanswered = unanswered.join(", ");
            notify::report_start_progress(&format!(
                "waits for the other initial members: {unanswered}"
            ));
            if reminder.is_due() {
                tracing::info!(
                    "waits for the other initial members, without which nothing is bootstrapped: \
                     {unanswered}"
                );
            }
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    }

    server.shutdown().await;
    Ok(())
}

/// Asks a node at each of its peer URLs. One answer is enough, because not every URL may be
/// reachable from here.
async fn ask_node(plan: &FoundingPlan, urls: &[String]) -> Result<PeerReply, StartRefusal> {
    let mut unanswered = Vec::new();
    let mut best = None;
    for reply in join_all(urls.iter().map(|url| ask_url(plan, url))).await {
        match reply? {
            PeerReply::NoAnswer(why) => unanswered.push(why),
            // `Empty` does not replace another answer, because the node may have agreed between the
            // two.
            PeerReply::Founding(FoundingPhase::Empty) if best.is_some() => {}
            reply => best = Some(reply),
        }
    }
    Ok(best.unwrap_or_else(|| PeerReply::NoAnswer(unanswered.join(", "))))
}

/// Asks a node at one URL which founding it takes part in. If it does not wait at the barrier, asks
/// it for its cluster.
async fn ask_url(plan: &FoundingPlan, url: &str) -> Result<PeerReply, StartRefusal> {
    let client = PeerClient::new(plan.tls.clone());
    let answer = match client.http_get(&format!("{url}{FOUNDING_PATH}"), ANSWER_TIMEOUT).await {
        Ok(answer) => answer,
        Err(error) => return Ok(PeerReply::NoAnswer(format!("{url} ({})", short_cause(&error)))),
    };
    if answer.body.starts_with(PLAIN_TEXT_REFUSAL.as_bytes()) {
        return Ok(PeerReply::NoAnswer(format!("{url} ({PLAIN_TEXT_REFUSAL})")));
    }

    if let Ok(answer) = serde_json::from_slice::<FoundingAnswer>(&answer.body) {
        if answer.founding == plan.founding {
            return compare_versions(plan, &answer, url);
        }
        return Err(StartRefusal {
            kind: ExitKind::ClusterIdMismatch,
            detail: format!(
                "{} at {url} belongs to bootstrap {}, this node to {}",
                answer.node, answer.founding, plan.founding
            ),
        });
    }

    match client.cluster_id(url, ANSWER_TIMEOUT).await {
        Ok(cluster) if cluster == plan.cluster => Ok(PeerReply::RunningEngine(url.to_owned())),
        Ok(cluster) => Err(StartRefusal {
            kind: ExitKind::ClusterIdMismatch,
            detail: format!(
                "{url} belongs to cluster {cluster}, this node would bootstrap {}",
                plan.cluster
            ),
        }),
        // It may be an engine that is still starting.
        Err(_) => {
            Ok(PeerReply::NoAnswer(format!("{url} (it answers, and is not an initial member yet)")))
        }
    }
}

/// A new cluster gets the version of its oldest engine, which has to admit all others (safety 42).
/// Of two nodes that are too far apart, the newer one ends, and the older one goes on waiting.
fn compare_versions(
    plan: &FoundingPlan,
    answer: &FoundingAnswer,
    url: &str,
) -> Result<PeerReply, StartRefusal> {
    match plan.etcd.zip(answer.etcd) {
        Some((own, other)) if own.min(other).check_admits(own.max(other)).is_err() => {
            let detail = format!(
                "{} has etcd {other}, and {} has {own}; give all initial nodes the same version",
                answer.node, plan.node
            );
            if own > other {
                return Err(StartRefusal { kind: ExitKind::BadConfig, detail });
            }
            Ok(PeerReply::NoAnswer(format!("{url} ({detail})")))
        }
        _ => Ok(PeerReply::Founding(answer.phase)),
    }
}

/// Why a node did not answer, in a few words for the log.
fn short_cause(error: &ClientError) -> String {
    match error {
        ClientError::Timeout { .. } => "no answer".to_owned(),
        error => {
            let cause = root_cause(error);
            match cause.split_once(" (os error") {
                Some((description, _)) => description.to_lowercase(),
                None => cause,
            }
        }
    }
}

/// The refusal to start if the cluster already exists and this node did not agree to its creation.
async fn refuse_existing_cluster(plan: &FoundingPlan, url: &str) -> StartRefusal {
    let ran =
        PeerClient::new(plan.tls.clone()).members(url, ANSWER_TIMEOUT).await.is_ok_and(|list| {
            list.members.iter().any(|member| member.id == plan.member && member.has_client_urls())
        });

    let (kind, what) = if ran {
        (ExitKind::DataLost, format!("member {} ran in it, and its data is not here", plan.member))
    } else {
        (
            ExitKind::AlreadyBootstrapped,
            "a node joins it as a new member, with the \
                                         initial cluster state `existing`, after `etcdctl member \
                                         add`"
                .to_owned(),
        )
    };
    StartRefusal { kind, detail: format!("{url} runs in cluster {} already: {what}", plan.cluster) }
}

fn tls_of_port(url: &str, tls: &Tls) -> Result<Option<Tls>, StartRefusal> {
    let tls = listen_urls::tls_for(url, tls);
    if tls.as_ref().is_some_and(|tls| !tls.can_accept()) {
        let what = "needs a usable peer-cert-file and peer-key-file, or peer-auto-tls";
        let detail = format!("TLS on {url} {what}");
        return Err(StartRefusal { kind: ExitKind::BadConfig, detail });
    }
    Ok(tls)
}

/// Answers the other nodes on the peer port until the task is aborted.
async fn serve_founding_answers(
    listener: Listener,
    plan: FoundingPlan,
    phase: Arc<Mutex<FoundingPhase>>,
) -> Infallible {
    let FoundingPlan { founding, node, etcd, .. } = plan;
    state_page::serve_pages(listener, move |request| {
        let phase = *phase.lock().unwrap_or_else(PoisonError::into_inner);
        let answer = FoundingAnswer { founding, node: node.clone(), phase, etcd };
        std::future::ready(build_response(request.uri().path(), &answer))
    })
    .await
}

fn build_response(path: &str, answer: &FoundingAnswer) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    if path == FOUNDING_PATH {
        let body = serde_json::to_vec(answer).unwrap_or_default();
        *response.body_mut() = Full::new(Bytes::from(body));
    } else {
        // Other members that have already started try to open raft connections here. "Unavailable"
        // tells them to try again, while "not found" would say that this member is unknown.
        *response.status_mut() = hyper::StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}
