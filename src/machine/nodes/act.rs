//! Carries out one planned step on the nodes of this machine.
//!
//! A founding is the recorded decision to create a cluster. Its nodes wait for each other at the
//! founding barrier: no engine starts before every node has confirmed that it is empty. The home of
//! a node is its directory, and the stamp is a file in it that says which member's data it holds.
//!
//! Three kinds of steps are written into `cluster.json` before they are carried out, because they
//! cannot be observed afterwards: foundings, replacements of members, and the first start of a
//! voter that a person has added to the member list. A change of the member list is refused if it
//! no longer fits the present list (safety 6).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_agent::own_program::open_log;
use quorate_cluster::render::{self, InitialState, NodeConfig};
use quorate_cluster::{
    Disk, Exit, ExitKind, Founding, FoundingId, Member, MemberId, NodeName, Observed, Process,
    Role, Timestamp, Wanted, with_causes,
};
use quorate_home::{NodeHome, User, aside, first_start};
use quorate_plan::{StartNode, Step, StopReason};
use quorate_reconcile::membership::not_now;
use quorate_reconcile::{Outcome, test_abort};

use super::existing_member::find_existing_member;
use super::process::{self, ExpectedIds};
use super::shared_files::CREDENTIALS_SETTING;
use super::{Engine, LocalError, LocalNodes, change_trial, member_user};

/// The longest pause between two starts of a node that keeps ending. The pause begins at 250 ms and
/// doubles with each start; it begins at 250 ms again once the last start was more than twice
/// `MAX_START_BACKOFF` ago.
const MAX_START_BACKOFF: Duration = Duration::from_secs(10);

impl LocalNodes {
    /// Founds the cluster, or starts, stops or forgets nodes.
    pub(crate) async fn change_nodes(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        step: &Step,
    ) -> Result<Outcome, LocalError> {
        match step {
            Step::Found { nodes, founding: None } => self.begin_founding(wanted, nodes).await,
            Step::Found { nodes, founding: Some(id) } => {
                self.start_founders(wanted, nodes, *id).await
            }
            Step::Start { nodes } => self.start_nodes(wanted, seen, nodes).await,
            Step::Stop { node, member, why } => {
                self.stop_expected_member(node, *member, *why).await
            }
            Step::ForgetNode { node, data_of } => self.forget_node(node, *data_of),
            _ => Ok(Outcome::Done),
        }
    }

    /// Checks that the home is still this process's, and ends the backoff of a node that has joined.
    pub(crate) fn begin_step(&mut self, step: &Step) -> Result<(), LocalError> {
        if let Step::Promote { node, .. } = step {
            self.recent_starts.remove(node);
        }
        Ok(self.home.check_lock()?)
    }

    /// Records a new founding, which is the decision to create a cluster, and starts its nodes.
    /// This is refused while any node's home may hold data, and while a member that may belong to
    /// the same cluster answers at the address of one of the nodes.
    async fn begin_founding(
        &mut self,
        wanted: &Wanted,
        nodes: &[NodeName],
    ) -> Result<Outcome, LocalError> {
        // Each failed attempt to found the cluster doubles the pause before the next one.
        let now = self.clock.steady_now();
        if nodes.iter().any(|node| self.is_in_backoff(node, now)) {
            return Ok(not_now("the last bootstrap failed; the next one starts after a pause"));
        }

        // All nodes get the same pause. They wait for each other when they start, and with
        // different pauses they might never all run at the same time.
        for node in nodes {
            self.count_start(node, now);
        }

        let mut file = self.read_record_file(wanted)?;
        if file.record.founding.as_ref().is_some_and(|founding| founding.cluster.is_some()) {
            return Ok(not_now("this home belongs to a cluster that was bootstrapped before"));
        }

        // These are all nodes that may hold data of an earlier cluster, also those that the spec no
        // longer has.
        let names: BTreeSet<_> =
            self.home.nodes()?.into_iter().chain(wanted.nodes.keys().cloned()).collect();
        let mut locks = Vec::new();
        for node_name in &names {
            let home = self.home.node_home(node_name);
            home.create()?;
            let Some(lock) = home.try_lock()? else {
                return Ok(not_now(format!("{node_name} still runs")));
            };
            if home.disk() != Disk::Empty {
                return Ok(not_now(format!("{node_name} holds data")));
            }

            let recorded = file.record.founding.as_ref().map(|founding| founding.id);
            let stamp = home.read_stamp()?;
            if let Some(stamp) = stamp
                && !home.has_only_stamp()
                && stamp.founding.is_some()
                && stamp.founding == recorded
            {
                // A node writes the ID of the founding into its stamp, a file in its home, just
                // before its engine starts. So this node may have acknowledged writes, and lost
                // them with its data.
                return Ok(not_now(format!(
                    "{node_name} was bootstrapped before, and its data is gone"
                )));
            }
            locks.push(lock);
        }

        if let Some(found) = find_existing_member(wanted).await {
            // This is an error and not `Outcome::NotNow`, which would be tried again: as soon as
            // that member stopped, a new cluster would be founded, and the clients of the old one
            // would find it empty.
            return Err(found.into());
        }

        for (node_name, lock) in names.iter().zip(&locks) {
            // No node has data. So a stamp, the file that names the owner of the data, can only be
            // left from a start that never wrote any.
            self.home.node_home(node_name).clear_stamp(lock)?;
        }

        let founding = Founding::new(wanted.defaults.founding_id(random_id()?), wanted);
        let id = founding.id;
        file.record.founding = Some(self.with_restore_status(founding));
        self.home.write_record(&file)?;
        drop(locks);

        if wanted.is_restored {
            // The first node is started in the next turn, which knows the quota.
            return Ok(Outcome::Done);
        }
        self.start_founders(wanted, nodes, id).await
    }

    /// Starts nodes that found the cluster together. Each one is recorded as started before its
    /// process is created, so that it is not taken for new if it later has no data.
    async fn start_founders(
        &mut self,
        wanted: &Wanted,
        nodes: &[NodeName],
        id: FoundingId,
    ) -> Result<Outcome, LocalError> {
        let mut file = self.read_record_file(wanted)?;
        for (count, name) in (1..).zip(nodes) {
            let Some(founding) = file.record.founding.as_mut().filter(|founding| founding.id == id)
            else {
                return Ok(not_now("another bootstrap has begun meanwhile"));
            };

            // A node may be started again if it has promised to found this cluster with the others,
            // and its engine has not run since.
            let has_promised =
                first_start::promised_founding(&self.home.node_home(name))? == Some(id);
            if !founding.started.insert(name.clone()) && !has_promised {
                return Ok(not_now(format!("{name} was started before")));
            }

            let founding = founding.clone();
            self.home.write_record(&file)?;
            let config = self.founding_config(wanted, &founding, name);
            let ids = ExpectedIds { founding: Some(id), ..ExpectedIds::default() };
            self.launch(wanted, name, &config, ids).await?;
            test_abort::abort_after_founder_start(count);
        }
        Ok(Outcome::Done)
    }

    /// Starts this host's nodes for a founding on several hosts. A node that has ended at the
    /// barrier is started again in the same founding, because the other hosts still wait there for
    /// it. If its engine has run, the node itself refuses that (safety 2).
    pub(crate) async fn start_host_founders(
        &mut self,
        wanted: &Wanted,
        nodes: &[NodeName],
        id: FoundingId,
    ) -> Result<Outcome, LocalError> {
        let recorded = self.read_record_file(wanted)?.record.founding;
        let Some(founding) = recorded.filter(|founding| founding.id == id) else {
            return Ok(not_now("another bootstrap has begun meanwhile"));
        };

        let step = Step::Found { nodes: nodes.to_owned(), founding: Some(id) };
        let mut outcome = not_now("its last start failed; the next one follows after a pause");
        for name in nodes {
            if self.must_delay_start(name) {
                continue;
            }

            test_abort::abort_before(&step);
            let config = self.founding_config(wanted, &founding, name);
            let ids = ExpectedIds { founding: Some(id), ..ExpectedIds::default() };
            self.launch(wanted, name, &config, ids).await?;
            test_abort::abort_after(&step);
            outcome = Outcome::Done;
        }
        Ok(outcome)
    }

    /// The configuration of a node that founds the cluster with others. Its initial cluster is the
    /// recorded one, because the spec may have changed since the founding.
    fn founding_config(&self, wanted: &Wanted, founding: &Founding, name: &NodeName) -> NodeConfig {
        let mut config = self.node_config(wanted, &[], name);
        config.initial_cluster =
            founding.nodes.iter().map(|(node, url)| (node.0.clone(), url.clone())).collect();
        config.initial_cluster_state = InitialState::New;
        config.initial_cluster_token.clone_from(&founding.token);
        config
    }

    fn node_config(&self, wanted: &Wanted, members: &[Member], name: &NodeName) -> NodeConfig {
        let data = self.home.node_home(name).data_dir();
        let wanted = wanted.with_fallback(self.rollout.fallback.as_ref());
        render::node_config(&wanted, members, name, &data.to_string_lossy())
    }

    async fn start_nodes(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        nodes: &[StartNode],
    ) -> Result<Outcome, LocalError> {
        let founding = seen.record.founding.as_ref().map(|founding| founding.id);
        let members = seen.members.known().map_or(&[][..], |list| &list.members);

        let mut outcome = not_now("these nodes were started a moment ago");
        for StartNode { node, member, replaces } in nodes {
            if self.must_delay_start(node) {
                continue;
            }
            if let Some(refusal) = self.check_and_record_adopted_voter(node, *member, members)? {
                outcome = refusal;
                continue;
            }

            let config = if wanted.nodes.contains_key(node) {
                let mut config = self.node_config(wanted, members, node);
                config.initial_cluster_state = InitialState::Existing;
                config
            } else {
                // The spec no longer has this node. Its member still counts towards the quorum
                // until it is removed, so the node is started with its last configuration.
                self.last_config(node)?
            };

            let ids = ExpectedIds { founding, member: Some(*member), replaces: *replaces };
            if let Err(error) = self.launch(wanted, node, &config, ids).await {
                // The other nodes are started all the same, and this one is tried again after a
                // pause.
                let error = with_causes(&error);
                tracing::warn!(%node, %error, "a node could not be started");
                self.record_exit(node, ExitKind::Unknown, Some(*member), error);
            }
            outcome = Outcome::Done;
        }
        Ok(outcome)
    }

    /// Checks whether a member may be started, and returns the refusal if not. This concerns only
    /// voters that a person has added to the member list. Such a voter may vote before the list
    /// shows it as started, so its first start is recorded in `cluster.json`. If it is recorded
    /// there and its disk is empty, it has lost its data and must not vote again.
    fn check_and_record_adopted_voter(
        &self,
        node: &NodeName,
        member: MemberId,
        members: &[Member],
    ) -> Result<Option<Outcome>, LocalError> {
        let listed = members.iter().find(|listed| listed.id == member);
        if !listed.is_some_and(|listed| listed.role == Role::Voter && !listed.is_started()) {
            return Ok(None);
        }

        let Some(mut file) = self.home.read_record()? else {
            return Ok(Some(not_now("cluster.json is gone; nothing is adopted without a record")));
        };
        if file.record.adopted.insert(member) {
            self.home.write_record(&file)?;
        } else if self.home.node_home(node).disk() == Disk::Empty {
            return Ok(Some(not_now(format!("{member} may have voted, and its data is gone"))));
        }
        Ok(None)
    }

    /// The configuration with which a node was last started.
    fn last_config(&self, node: &NodeName) -> Result<NodeConfig, LocalError> {
        let path = self.home.node_home(node).config_env_path();
        let text =
            std::fs::read_to_string(&path).map_err(quorate_agent::home::io_error("read", &path))?;
        render::parse_env(&text).map_err(|source| LocalError::Config { path, source })
    }

    /// Whether a node that keeps ending has to wait before its next start. If not, the caller
    /// starts it now, and this start is counted.
    pub(crate) fn must_delay_start(&mut self, node: &NodeName) -> bool {
        let now = self.clock.steady_now();
        let is_in_backoff = self.is_in_backoff(node, now);
        if !is_in_backoff {
            self.count_start(node, now);
        }
        is_in_backoff
    }

    /// Whether the pause before the next start of this node is not over yet.
    pub(crate) fn is_in_backoff(&self, node: &NodeName, now: Timestamp) -> bool {
        let Some((count, at)) = self.recent_starts.get(node).copied() else { return false };
        let backoff =
            Duration::from_millis(125).saturating_mul(1 << count.min(7)).min(MAX_START_BACKOFF);
        Duration::from_millis(now.since(at)) < backoff
    }

    fn count_start(&mut self, node: &NodeName, now: Timestamp) {
        let (count, at) = self.recent_starts.get(node).copied().unwrap_or_default();
        let is_long_ago = Duration::from_millis(now.since(at)) > MAX_START_BACKOFF * 2;
        let count = if is_long_ago { 1 } else { count + 1 };
        self.recent_starts.insert(node.clone(), (count, now));
    }

    /// Writes the configuration of a node and starts its process. If the disk is full or the node's
    /// user lacks a permission, this is recorded as the node's exit.
    async fn launch(
        &mut self,
        wanted: &Wanted,
        name: &NodeName,
        config: &NodeConfig,
        ids: ExpectedIds,
    ) -> Result<(), LocalError> {
        match self.try_launch(wanted, name, config, ids).await {
            Err(error) if error.is_disk_full() => {
                // The step does not fail, because the other nodes can be started all the same.
                // The error names the file, which may be in the home or beside the data.
                let cause = quorate_cluster::with_causes(&error);
                let detail = format!("{cause}; make room on that disk");
                self.record_exit(name, ExitKind::DiskFull, ids.member, detail);
                Ok(())
            }
            Err(LocalError::MemberUser(why)) => {
                self.record_exit(name, ExitKind::BadConfig, ids.member, why);
                Ok(())
            }
            other => other,
        }
    }

    fn record_exit(
        &self,
        node: &NodeName,
        kind: ExitKind,
        member: Option<MemberId>,
        detail: String,
    ) {
        self.unreported_exits.record(node, Exit { kind, member, at: self.clock.now(), detail });
    }

    async fn try_launch(
        &mut self,
        wanted: &Wanted,
        name: &NodeName,
        config: &NodeConfig,
        ids: ExpectedIds,
    ) -> Result<(), LocalError> {
        // Without this check, `create` would bring back the home of a cluster that was just
        // deleted.
        self.home.check_lock()?;
        let home = self.home.node_home(name);
        home.create()?;

        let text = render::print_env(config)
            .map_err(|source| LocalError::Config { path: home.config_env_path(), source })?;

        // A status that cannot be read may have said that authentication is enabled.
        let auth = self.home.read_status::<quorate_cluster::auth::AuthStatus>();
        let avoids_v2_api = auth.map_or(true, |auth| wanted.avoids_v2_api(auth.as_ref()));
        let mut environment: BTreeMap<_, _> = config
            .settings()
            .into_iter()
            .map(|(flag, value)| (render::env_name(&flag), value))
            .chain(
                quorate_cluster::AVOIDS_V2_VARIABLES
                    .map(|variable| (variable.to_owned(), avoids_v2_api.to_string())),
            )
            .collect();

        let engine = self.engine_in_force();
        let is_taken_back = change_trial::record_start(&home, &engine, config, &wanted.rollout)?;
        home.write_config_env(&text)?;
        let before = home.read_state()?;

        let founding = self.home.read_record()?.and_then(|file| file.record.founding);
        let restores =
            founding.is_some_and(|founding| founding.is_restore() && founding.cluster.is_none());
        let snapshot = restores.then(|| self.snapshot_path());

        // The owner is changed after root has created the last file in the node's home.
        let log = open_log(&home.log_path(), home.open_options())?;
        let user = self.prepare_user(&home, &engine, config)?;
        if user.is_some() && config.extra.contains_key(CREDENTIALS_SETTING) {
            // A standby waits for missing credentials, and each turn reports why they are missing.
            let _ = self.refresh_shared_files(wanted);
            // `config.env` keeps the directory of the spec, because it is compared with the spec.
            let copy = self.home.credentials_copy_dir().to_string_lossy().into_owned();
            environment.insert(render::env_name(CREDENTIALS_SETTING), copy);
        }

        let snapshot = snapshot.as_deref();
        let child = process::spawn_node(&home, &engine, &environment, ids, snapshot, log, user)?;
        self.unreported_exits.reap(name.clone(), child, ids.member);
        // The planner starts a node only after its lock was found free, so a process that survived
        // SIGKILL has ended by now.
        self.unstoppable.remove(name);

        process::wait_for_new_state(&home, before.as_ref()).await;
        if is_taken_back
            && home.read_state()?.map(|state| state.wrapper) != before.map(|state| state.wrapper)
        {
            change_trial::end_trial(&home);
        }
        Ok(())
    }

    /// Prepares the home of a stopped node for the user that it has to run as, and returns that user;
    /// `None` for the user of this process.
    pub(crate) fn prepare_user(
        &self,
        home: &NodeHome,
        engine: &Engine,
        config: &NodeConfig,
    ) -> Result<Option<User>, LocalError> {
        let user = member_user::choose_user(home, self.member_user)?;
        let find_refusal = |user| member_user::find_refusal(user, engine, config, self.home.dir());
        if let Some(why) = user.and_then(find_refusal) {
            return Err(LocalError::MemberUser(why));
        }

        self.give_home_to(home, user)?;
        Ok(user)
    }

    async fn stop_expected_member(
        &mut self,
        node: &NodeName,
        member: Option<MemberId>,
        why: StopReason,
    ) -> Result<Outcome, LocalError> {
        let home = self.home.node_home(node);
        let running = home.read_state()?.and_then(|state| state.member);
        if let (Some(expected), Some(running)) = (member, running)
            && expected != running
        {
            return Ok(not_now(format!("{node} runs member {running}, not {expected}")));
        }
        if why == StopReason::FoundingGivenUp
            && process::read_process(&home).process != Process::Preparing
        {
            return Ok(not_now(format!("{node} has already started its member")));
        }

        match process::stop_node_processes(&home, why == StopReason::Silent).await {
            // This is not returned as an error, because that would delay the steps for the other
            // nodes.
            Err(error @ LocalError::Unstoppable { .. }) => {
                self.unstoppable.insert(node.clone(), self.clock.steady_now());
                return Ok(not_now(error.to_string()));
            }
            other => other?,
        }

        // The next start is planned and not caused by a failure, so it needs no pause.
        self.recent_starts.remove(node);
        Ok(Outcome::Done)
    }

    /// Deletes the data of former members, except for the newest directories, which are kept so
    /// that a replacement can be undone. This belongs to the step `Done` and not to the promotion
    /// of the new member, because `Done` is repeated: if `quorate up` ends in between, the next one
    /// deletes the data.
    pub(crate) fn prune_set_asides(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
    ) -> Result<(), LocalError> {
        let Some(list) = seen.members.known() else { return Ok(()) };

        let founding = seen.record.founding.as_ref().map(|founding| founding.id);
        let keep = usize::try_from(wanted.remediation.keep_aside.max(1)).unwrap_or(usize::MAX);
        for node in wanted.nodes.keys() {
            let home = self.home.node_home(node);
            // Reading the data may take a child process, which is too much for every turn.
            let basis =
                (aside::list(&home)?, list.members.iter().map(|member| member.id).collect(), keep);
            if self.pruned.get(node) == Some(&basis) {
                continue;
            }

            let retention = aside::retention(&home, list, founding)?;
            aside::delete(&home, retention.surplus(keep))?;
            self.pruned.insert(node.clone(), basis);
            for warning in retention.warnings {
                self.warnings.entry(warning).or_default();
            }
        }
        Ok(())
    }

    /// The warnings that have not been returned before.
    pub fn take_warnings(&mut self) -> Vec<String> {
        let mut new = Vec::new();
        for (text, is_shown) in &mut self.warnings {
            if !*is_shown {
                *is_shown = true;
                new.push(format!("warning: {text}"));
            }
        }
        new
    }

    /// Removes the configuration and the state of a node that the spec no longer has. Its data is
    /// renamed and kept. If the data does not belong to the member `data_of`, nothing is changed.
    fn forget_node(
        &mut self,
        node: &NodeName,
        data_of: Option<MemberId>,
    ) -> Result<Outcome, LocalError> {
        let home = self.home.node_home(node);
        let Some(lock) = home.try_lock()? else {
            return Ok(not_now(format!("{node} still runs")));
        };

        match (home.disk(), data_of) {
            (Disk::Empty, _) => {}
            (_, Some(member)) => {
                aside::set_aside(&home, &lock, member)?;
            }
            (_, None) => return Ok(not_now(format!("{node} holds data that was not seen before"))),
        }

        home.remove_node_files(&lock)?;
        self.recent_starts.remove(node);
        Ok(Outcome::Done)
    }
}

fn random_id() -> Result<u64, LocalError> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(LocalError::NoRandomness)?;
    Ok(u64::from_be_bytes(bytes))
}
