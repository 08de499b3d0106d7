//! Prepares a node's home for a start. It gathers what [`decide_start`] needs, and carries out the
//! decision up to the point at which the engine can be started.
//!
//! Everything happens under the node's lock. Data is moved away only after a quorum has confirmed
//! that its member was removed. Data that was moved away earlier may be deleted to make room.

use quorate_cluster::render::{InitialState, NodeConfig, initial_cluster_from_members};
use quorate_cluster::{
    Disk, EtcdVersion, ExitKind, FoundingId, Member, MemberId, MemberList, NodePhase,
};
use quorate_home::data::EngineKind;
use quorate_home::disk::{self, UnverifiedData};
use quorate_home::{HomeError, HomeLock, NodeHome, Stamp, aside, first_start};

use super::barrier::{self, FoundingPlan};
use super::claim::{lock_data, new_stamp, stamp_home};
use super::decide::{StartContext, decide_start};
use super::decision::Decision;
use super::engine_check::{check_engine, used_etcd_refusal};
use super::lone_founder::may_be_of_emptied_founder;
use super::request::{PreparedNode, StartRequest};
use super::{data_origin, room};
use crate::listen_urls::check_ports_free;
use crate::peers::address::{check_listed_address, is_reached_at};
use crate::peers::founders::{Founders, derive_founding_id};
use crate::peers::quorum_answer::{find_quorum_answer, list_of_only_started_voter};
use crate::peers::{other_peer_urls, other_peer_urls_by_name};
use crate::refusal::{StartRefusal, refusal};
use crate::tls::NodeTls;

/// One attempt to start a node.
pub(crate) struct Start<'a> {
    pub(crate) home: &'a NodeHome,
    pub(crate) lock: &'a HomeLock,
    pub(crate) config: NodeConfig,
    pub(crate) request: StartRequest,
    /// The engine's version, if it is an upstream one.
    pub(crate) etcd: Option<EtcdVersion>,
    pub(crate) tls: &'a NodeTls,
}

/// What a start has found out, on the disk and from the peers.
struct Facts {
    disk: Disk,
    context: StartContext,
    /// The member list that a quorum has confirmed, as [`decide_start`] takes it.
    live: Option<MemberList>,
    /// The data, if it could be a copy of another node's. `context` has its origin then.
    unverified: Option<UnverifiedData>,
}

impl Start<'_> {
    /// Decides how the node starts, and prepares its home for its engine. `report_phase` is called
    /// before each phase.
    pub(crate) async fn prepare(
        self,
        report_phase: impl FnMut(NodePhase),
    ) -> Result<PreparedNode, StartRefusal> {
        lock_data(self.home, self.lock)?;

        let facts = self.gather_facts().await?;
        let live = facts.live.as_ref();
        let decision = decide_start(&facts.disk, &facts.context, live);
        check_engine(self.etcd, &decision, &facts.context, self.home, &self.config, live, self.tls)
            .await?;

        match decision {
            Decision::Refuse { kind, detail } => Err(self.refuse(kind, detail, &facts)),
            Decision::StartFromData { member } => self.start_from_data(member, &facts).await,
            Decision::StartNewCluster => self.found_cluster(&facts.context, report_phase).await,
            Decision::JoinCluster { member, set_aside } => {
                self.join_cluster(member, set_aside, facts).await
            }
        }
    }

    fn engine(&self) -> EngineKind {
        EngineKind::of(self.etcd)
    }

    /// The founding in which the node takes part if it creates a cluster.
    fn founding(&self) -> FoundingId {
        self.request.founding.unwrap_or_else(|| derive_founding_id(&self.config))
    }

    async fn gather_facts(&self) -> Result<Facts, StartRefusal> {
        let peers = other_peer_urls(&self.config);
        let stamp = self.find_stamp()?;
        let context = self.read_context(stamp)?;
        let mut live = find_quorum_answer(&peers, self.tls).await;
        let disk = self.home.disk();

        // Such a list proves no removal, and this member's engine will call that founder to settle it.
        let can_call_founder = self.engine() == EngineKind::Embedded
            && self.request.is_manual()
            && disk != Disk::Empty;
        if can_call_founder && let Some(own) = stamp {
            live.take_if(|list| may_be_of_emptied_founder(list, own.member));
        }

        let mut facts = Facts { disk, context, live, unverified: None };
        if self.request.is_manual() {
            self.add_data_origin(&mut facts).await?;
        }

        if facts.live.is_none() && self.engine() == EngineKind::Upstream && facts.has_never_run() {
            facts.live =
                list_of_only_started_voter(&peers, &facts.context.peer_urls, self.tls).await;
        }
        Ok(facts)
    }

    /// The stamp in the home. If the home of a node that a person starts was lost, the copy in the data
    /// directory shows whose data this is.
    fn find_stamp(&self) -> Result<Option<Stamp>, HomeError> {
        match self.home.read_stamp()? {
            None if self.request.is_manual() => self.home.read_stamp_in_data_dir(),
            stamp => Ok(stamp),
        }
    }

    fn read_context(&self, stamp: Option<Stamp>) -> Result<StartContext, HomeError> {
        let founding = self.founding();
        let stamped_founding = stamp.and_then(|stamp| stamp.founding);
        let has_promised = self.home.read_promise()? == Some(founding)
            || first_start::has_started_without_log(self.home);

        Ok(StartContext {
            name: self.config.name.clone(),
            state: self.config.initial_cluster_state,
            expected_member: self.request.expected_member,
            replaced_member: self.request.replaced_member,
            peer_urls: self.config.initial_advertise_peer_urls.clone(),
            founding_ids: Founders::of(&self.config).map(|founders| founders.ids()),
            founding: self.request.founding,
            stamp: stamp.map(|stamp| stamp.data_owner()),
            is_stamp_of_founding: stamped_founding.is_none_or(|stamped| stamped == founding),
            has_promised,
            previous_member: self.request.previous_member,
            home: self.home.dir().display().to_string(),
            data_origin: None,
        })
    }

    /// Finds out where the data comes from, if it could be a copy of another node's.
    async fn add_data_origin(&self, facts: &mut Facts) -> Result<(), StartRefusal> {
        let Start { home, config, tls, .. } = self;

        let mut unverified = disk::find_unverified_data(home)?;
        let came_with_home = unverified.is_none();
        if came_with_home {
            unverified = disk::find_moved_data(home, |urls| is_reached_at(config, urls))?;
        }
        let Some(data) = unverified else { return Ok(()) };
        data_origin::check_data_engine(self.engine(), home, &data)?;

        // If a process of this machine uses the port, the error names that process. Otherwise it
        // would be taken for the same member on another machine.
        check_ports_free(config)?;

        if facts.live.is_none() {
            facts.live = data_origin::ask_stored_peers(home, &data, config, tls).await;
        }
        let live = facts.live.as_ref();
        let mut origin =
            data_origin::find(home, &data, config, live, self.request.trusted_member).await;

        // For an upstream etcd, only the settings say so, and those of a founder list no later members.
        origin.is_only_member &= came_with_home || self.engine() == EngineKind::Embedded;

        facts.context.data_origin = Some(origin);
        facts.unverified = Some(data);
        Ok(())
    }

    /// Adds the peers to a refusal that could be another decision if more of them had answered.
    fn refuse(&self, kind: ExitKind, detail: String, facts: &Facts) -> StartRefusal {
        let is_origin_unconfirmed = facts.live.is_none() && facts.context.data_origin.is_some();
        let needs_more_peers =
            kind == ExitKind::NoPeers || kind == ExitKind::StaleData && is_origin_unconfirmed;
        if !needs_more_peers {
            return refusal(kind, detail);
        }

        let asked = match other_peer_urls(&self.config).as_slice() {
            [] => "--initial-cluster names no other member to ask".to_owned(),
            peers => format!("asked: {}", peers.join(", ")),
        };
        refusal(kind, format!("{detail} ({asked})"))
    }

    async fn start_from_data(
        self,
        member: MemberId,
        facts: &Facts,
    ) -> Result<PreparedNode, StartRefusal> {
        let Start { home, lock, .. } = self;

        check_ports_free(&self.config)?;
        if self.engine() == EngineKind::Embedded && !aside::move_unused_etcd(home, lock)? {
            return Err(used_etcd_refusal(home).await);
        }

        if let Some(data) = &facts.unverified {
            data_origin::restore_stamp(home, lock, data)?;
        }
        data_origin::save_peer_urls(home, lock, &self.config, facts.live.as_ref(), &facts.context);
        home.clear_promise(lock)?;

        Ok(PreparedNode { config: self.config, member, is_first_start: false })
    }

    async fn found_cluster(
        self,
        context: &StartContext,
        mut report_phase: impl FnMut(NodePhase),
    ) -> Result<PreparedNode, StartRefusal> {
        let founding = self.founding();
        let Start { home, lock, config, request, etcd, tls } = self;
        let Some((cluster, member)) = context.founding_ids else {
            return Err(refusal(ExitKind::NameNotInCluster, "the own name is not listed"));
        };

        // This is checked before the stamp is written, because from then on an empty disk counts as
        // lost data.
        check_listed_address(&config)?;
        check_ports_free(&config)?;

        report_phase(NodePhase::Barrier);
        let plan = FoundingPlan {
            founding,
            cluster,
            node: config.name.clone(),
            member,
            etcd,
            listen_urls: config.listen_peer_urls.clone(),
            tls: tls.peers.clone(),
            other_peer_urls: other_peer_urls_by_name(&config),
        };
        let promise = || Ok(home.write_promise(lock, founding)?);
        barrier::wait_for_agreement(&plan, context.has_promised, promise).await?;
        report_phase(NodePhase::Preparing);

        first_start::unmark(home, lock)?;
        let stamp = new_stamp(cluster, member, Some(founding))?;
        stamp_home(home, lock, &stamp, &config.initial_advertise_peer_urls, request.layout)?;

        Ok(PreparedNode { config, member, is_first_start: true })
    }

    async fn join_cluster(
        self,
        member: MemberId,
        set_aside: Option<MemberId>,
        facts: Facts,
    ) -> Result<PreparedNode, StartRefusal> {
        let Start { home, lock, request, .. } = self;
        let Some(mut live) = facts.live else {
            return Err(refusal(ExitKind::NoPeers, "the member list is gone"));
        };

        check_ports_free(&self.config)?;
        let needed_bytes = room::required_bytes(&live, self.engine(), self.tls).await?;
        if set_aside.is_some() {
            live =
                self.confirm(Decision::JoinCluster { member, set_aside }, &facts.context).await?;
        }

        room::free_disk_space(home, needed_bytes, &live, request.founding)?;
        if let Some(former) = set_aside {
            aside::set_aside(home, lock, former)?;
        }

        first_start::unmark(home, lock)?;
        let config = joining_config(self.config, &live, member);
        let stamp = new_stamp(live.cluster, member, request.founding)?;
        stamp_home(home, lock, &stamp, &config.initial_advertise_peer_urls, request.layout)?;
        home.clear_promise(lock)?;

        Ok(PreparedNode { config, member, is_first_start: true })
    }

    /// Asks a quorum again right before a member's data is moved (safety 6, 13). Returns its member
    /// list if that leads to the same decision.
    async fn confirm(
        &self,
        decision: Decision,
        context: &StartContext,
    ) -> Result<MemberList, StartRefusal> {
        let Some(live) = find_quorum_answer(&other_peer_urls(&self.config), self.tls).await else {
            let what = "no quorum answers any more; nothing was set aside";
            return Err(refusal(ExitKind::NoPeers, what));
        };

        if decide_start(&self.home.disk(), context, Some(&live)) != decision {
            let what = "the member list has changed meanwhile; nothing was set aside";
            return Err(refusal(ExitKind::NoPeers, what));
        }
        Ok(live)
    }
}

impl Facts {
    /// Whether there is no sign that a member ever ran on this node, so that none can have voted.
    fn has_never_run(&self) -> bool {
        self.disk == Disk::Empty
            && self.context.state == InitialState::Existing
            && self.context.stamp.is_none()
            && !self.context.has_promised
            && self.context.previous_member.is_none()
    }
}

/// The configuration of a joining member. Its initial cluster is made from the member list that a
/// quorum confirmed. The configured one only provides names for members that have not published
/// any.
fn joining_config(config: NodeConfig, live: &MemberList, own: MemberId) -> NodeConfig {
    let configured_name = |member: &Member| {
        let listed = config.initial_cluster.iter().find(|(_, url)| member.peer_urls.contains(url));
        listed.map(|(name, _)| name.clone())
    };
    let initial_cluster =
        initial_cluster_from_members(&live.members, &config.name, Some(own), configured_name);

    let own_urls = match live.members.iter().find(|member| member.id == own) {
        Some(listed) => listed.peer_urls.clone(),
        None => config.initial_advertise_peer_urls.clone(),
    };

    NodeConfig {
        initial_cluster,
        initial_cluster_state: InitialState::Existing,
        initial_advertise_peer_urls: own_urls,
        ..config
    }
}
