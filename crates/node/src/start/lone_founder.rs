//! Keeps a member whose data was emptied from serving as a second cluster (safety 12).
//!
//! The settings of a cluster's first member may list only itself for ever, as kubeadm's do. With empty data
//! and without its home, it founds a cluster again, with the same IDs. Only its former peers know better, and
//! they keep calling it. A member that has always been the only voter has added every other member itself, so a
//! caller with its cluster ID that it does not know proves that there is another cluster with that ID.
//!
//! After a restore, the former peers have another cluster ID. After an upgrade by kubeadm, the settings of every
//! member list only itself, and a member that had joined gets another ID too. So a caller of another cluster counts
//! if it asks for this member's ID. One that asks for another ID needs a verified certificate, and has to know that
//! this member has had data. A cluster that has added this address by mistake has never seen any.
//!
//! A member that etcd's tool has restored alone never yields once it has served. Before that, it does not start while
//! a leader of its former cluster calls, because that cluster still has a quorum.

use std::path::PathBuf;
use std::time::Duration;

use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{
    ClusterId, ExitKind, Incarnation, MemberId, MemberList, Role, founding_cluster_id,
};
use quorate_engine::raft::{RaftNode, UnknownCaller};
use quorate_engine::replica::Replica;
use quorate_home::{HomeError, NodeHome, RecordFile, Stamp};
use quorate_io::tls::Tls;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::request::{PreparedNode, StartRequest};
use crate::listen_urls::is_https;
use crate::peers::founders::Founders;
use crate::refusal::{StartRefusal, refusal};

pub(crate) const RECORD_FILE: &str = ".quorate-lone-founder.json";
/// A leader calls a silent member at least once a second.
const LISTEN_TIME: Duration = Duration::from_millis(1500);
/// It tries to send entries less often.
const RESTORED_LISTEN_TIME: Duration = Duration::from_secs(3);
/// How often the member list is checked for a second voter.
const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Exists from an empty founding until there is a second voter. Its IDs no longer fit data that was restored,
/// or forced into a new cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    cluster: ClusterId,
    incarnation: Incarnation,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Stage {
    /// It was restored, and has not served yet.
    Restored,
    Listening,
    Serving,
    /// The first member has called, and knows the second at this address.
    YieldedAs(MemberId, MemberId),
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = RECORD_FILE;

    fn dir(home: &NodeHome) -> PathBuf {
        home.engine_dir()
    }
}

/// A member that was founded empty and alone, and has never had another voter.
pub(crate) struct LoneFounder<'a> {
    home: &'a NodeHome,
    config: &'a NodeConfig,
    member: MemberId,
    record: Record,
    /// Whether only callers with a trusted certificate get through.
    verifies_peers: bool,
}

impl<'a> LoneFounder<'a> {
    /// `None` for any other member. The start of one that has yielded is refused.
    pub(crate) fn at_start(
        home: &'a NodeHome,
        request: StartRequest,
        prepared: &'a PreparedNode,
        peers: &Tls,
        &Stamp { cluster, member, incarnation, .. }: &Stamp,
    ) -> Result<Option<LoneFounder<'a>>, StartRefusal> {
        let config = &prepared.config;
        let is_alone = config.initial_cluster_state == InitialState::New
            && Founders::of(config).is_some_and(|founders| founders.members.len() == 1);
        // A reconciler knows whether its cluster exists already.
        if prepared.is_first_start && is_alone && !request.is_managed(home) {
            let stage = if is_only_local(config) { Stage::Serving } else { Stage::Listening };
            Record { cluster, incarnation, stage }.write(home)?;
        }

        let Some(record) = Record::read(home)? else { return Ok(None) };
        if (record.cluster, record.incarnation) != (cluster, incarnation)
            || request.trusted_member == Some(member)
        {
            Record::remove(home)?;
            return Ok(None);
        }

        let settings = peers.settings();
        let verifies_peers = config.listen_peer_urls.iter().all(|url| is_https(url))
            && !settings.ca_files.is_empty()
            && !settings.admits_anonymous;
        let founder = LoneFounder { home, config, member, record, verifies_peers };
        match record.stage {
            Stage::YieldedAs(caller, known) => Err(founder.refusal(caller, known)),
            Stage::Restored | Stage::Listening | Stage::Serving => Ok(Some(founder)),
        }
    }

    /// Says through `may_serve` when clients may be served. Returns only if the member has to end.
    pub(crate) async fn guard(
        founder: Option<LoneFounder<'_>>,
        node: &RaftNode,
        may_serve: oneshot::Sender<()>,
    ) -> StartRefusal {
        let mut may_serve = Some(may_serve);
        // Before it is ready, its member list may be that of an old checkpoint.
        if let Some(founder) = founder
            && node.wait_ready().await.is_ok()
            && let Err(refusal) = founder.watch_callers(node, &mut may_serve).await
        {
            return refusal;
        }

        admit_clients(&mut may_serve);
        std::future::pending().await
    }

    /// Succeeds once there is a second voter.
    async fn watch_callers(
        &self,
        node: &RaftNode,
        may_serve: &mut Option<oneshot::Sender<()>>,
    ) -> Result<(), StartRefusal> {
        let mut callers = node.unknown_callers();
        let is_former_peer = |caller: &UnknownCaller| {
            let UnknownCaller { id, to, is_of_other_cluster, .. } = *caller;
            if !is_of_other_cluster {
                return node.read(|state| state.member(id).is_none() && !state.is_removed(id));
            }
            // The engine reports a caller that expects another member only if it has seen that member's data.
            to == self.member || self.verifies_peers
        };

        if self.record.stage == Stage::Restored {
            let leads = |caller: &Option<UnknownCaller>| {
                caller.is_some_and(|caller| caller.is_leader && is_former_peer(&caller))
            };
            let called = timeout(RESTORED_LISTEN_TIME, callers.wait_for(leads)).await;
            return match called.ok().and_then(|caller| *caller.ok()?) {
                Some(leader) => Err(self.running_cluster_refusal(leader.id)),
                None => Ok(Record::remove(self.home)?),
            };
        }

        let mut is_listening = self.record.stage == Stage::Listening;
        if is_listening {
            // Whether or not somebody has called, the check below decides.
            let _ = timeout(
                LISTEN_TIME,
                callers.wait_for(|caller| caller.is_some_and(|caller| is_former_peer(&caller))),
            )
            .await;
        }

        loop {
            if node.read(|state| {
                state.members().any(|member| member.voter && member.id != self.member)
            }) {
                return Ok(Record::remove(self.home)?);
            }

            let caller = *callers.borrow_and_update();
            let former_peer = caller.filter(is_former_peer);
            if let Some(UnknownCaller { id, to, .. }) = former_peer {
                if let Err(error) = self.record(Stage::YieldedAs(id, to)) {
                    tracing::warn!(
                        "the next start cannot know why this one ends: {}",
                        error.detail
                    );
                }
                return Err(self.refusal(id, to));
            }

            if std::mem::take(&mut is_listening) {
                self.record(Stage::Serving)?;
            }
            admit_clients(may_serve);
            tokio::select! {
                Ok(()) = callers.changed() => {}
                () = sleep(VOTER_CHECK_INTERVAL) => {}
            }
        }
    }

    fn record(&self, stage: Stage) -> Result<(), StartRefusal> {
        Ok(Record { stage, ..self.record }.write(self.home)?)
    }

    fn running_cluster_refusal(&self, leader: MemberId) -> StartRefusal {
        let detail = format!(
            "the restored data is not served, because member {leader} still leads the former cluster, so there \
             would be two. To go back to the snapshot, stop the other members first. To keep what they have, \
             move this data aside, and join them as a new member. To serve beside them, start once with \
             --trust-data={}",
            self.member
        );
        refusal(ExitKind::StaleData, detail)
    }

    fn refusal(&self, caller: MemberId, known: MemberId) -> StartRefusal {
        let LoneFounder { member, config, .. } = self;
        let name = &config.name;
        let urls = config.initial_advertise_peer_urls.join(",");
        let data = self.home.data_dir();
        let detail = format!(
            "member {caller} knows this one as {known} from a cluster that has other data, so {data} was \
             probably emptied; it is kept, and nothing is served from it. To join again, run \
             `etcdctl member remove {known}` and `etcdctl member add {name} --peer-urls={urls}` against \
             another member, move {data} aside, and start with the --initial-cluster that the second command \
             prints and --initial-cluster-state=existing. If the cluster was reset on purpose, stop its former \
             members, and start once with --trust-data={member}",
            data = data.display()
        );
        refusal(ExitKind::StaleData, detail)
    }
}

/// Notes in the draft of an import that its only member was restored.
pub(crate) fn record_restore(
    draft: &NodeHome,
    config: &NodeConfig,
    stamp: &Stamp,
) -> Result<(), HomeError> {
    if is_only_local(config) {
        return Ok(());
    }
    Record { cluster: stamp.cluster, incarnation: stamp.incarnation, stage: Stage::Restored }
        .write(draft)
}

/// Whether a list that lacks this member may be that of a founder which has not yielded yet. Such a list is no
/// proof of a removal. The member's engine then calls the founder, which either yields or knows of the removal.
pub(crate) fn may_be_of_emptied_founder(list: &MemberList, own: MemberId) -> bool {
    let voters: Vec<_> = list
        .members
        .iter()
        .filter(|member| member.role == Role::Voter)
        .map(|member| member.id)
        .collect();
    voters.len() == 1
        && founding_cluster_id(voters) == list.cluster
        && list.members.iter().all(|member| member.id != own)
}

fn admit_clients(may_serve: &mut Option<oneshot::Sender<()>>) {
    // Nobody waits if the client port has ended.
    if let Some(sender) = may_serve.take() {
        let _ = sender.send(());
    }
}

/// Whether the member has the peer address of a trial on one machine, which is not worth a slower start.
fn is_only_local(config: &NodeConfig) -> bool {
    let is_local = |url: &String| {
        ["//localhost:", "//127.0.0.1:", "//[::1]:"].iter().any(|host| url.contains(host))
    };
    config.initial_advertise_peer_urls.iter().all(is_local)
}
