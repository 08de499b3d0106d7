//! Writes the status of the `EtcdCluster` resource from an observation and the step that was
//! planned on it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::api::PostParams;
use quorate_cluster::auth::AuthPhase;
use quorate_cluster::moves::{MovePhase, MoveStatus};
use quorate_cluster::spec::SpecError;
use quorate_cluster::{Member, MemberId, Observed, Role, Timestamp, Wanted};
use quorate_io::clock::Clock;
use quorate_plan::report::{NodeHealth, Report, ServiceStatus, Supervision};
use quorate_plan::{
    Obstacle, RemoveReason, Step, StopReason, WaitReason, member_of, reason_for_step, simulate,
};
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;
use quorate_reconcile::metrics::{PlatformFacts, SPEC_REFUSED};

use super::act::has_status_code;
use super::conditions::cluster_conditions;
use super::other_operator::TWO_OPERATORS;
use super::raw_observation::RawObservation;
use super::replacement::NO_PLACE;
use super::resource::ClusterObject;
use super::status::{
    Blocked, ClusterStatus, MemberStatus, Operation, Phase, from_kubernetes_time,
    to_kubernetes_time,
};
use super::supporting_objects::NAME_TAKEN;
use super::turn::TurnPlan;
use super::{PodExecutor, PodsError, interpret};

/// The number of planned steps that the status shows.
const MAX_PLANNED_STEPS: usize = 12;

impl PodExecutor {
    /// Writes the present state and the planned step into the status, before the step is carried
    /// out. `record` adds what has to be remembered of the step. Returns the refusal if somebody
    /// else has changed the resource since it was read: then nothing may be done.
    pub(super) async fn record_intent(
        &mut self,
        plan: TurnPlan<'_>,
        record: impl FnOnce(&mut ClusterStatus),
    ) -> Result<Option<Outcome>, PodsError> {
        let mut status = self.build_status(plan);
        record(&mut status);
        self.write_status(status).await
    }

    /// Replaces the status, unless it is the same. Returns the refusal if somebody else has changed
    /// the resource since it was read.
    pub(super) async fn write_status(
        &mut self,
        status: ClusterStatus,
    ) -> Result<Option<Outcome>, PodsError> {
        if self.object.status.as_ref() == Some(&status) {
            return Ok(None);
        }
        let object = ClusterObject { status: Some(status), ..self.object.clone() };
        let api = self.api::<ClusterObject>();
        let written =
            api.replace_status(&self.names.cluster, &PostParams::default(), &object).await;
        self.writes.count_write();
        match written {
            Ok(object) => {
                self.set_object(object);
                Ok(None)
            }
            Err(e) if has_status_code(&e, 409) || has_status_code(&e, 404) => {
                Ok(Some(not_now("somebody else has changed the cluster's resource meanwhile")))
            }
            Err(e) => Err(PodsError::api_error("write the status")(e)),
        }
    }

    /// Reports an invalid spec in the status, if no valid one was known before. Nothing is changed
    /// in the cluster then.
    ///
    /// # Errors
    ///
    /// [`PodsError::Api`].
    pub async fn report_refused_spec(&mut self, error: &SpecError) -> Result<(), PodsError> {
        let mut status = self.status().clone();
        status.observed_generation = self.object.metadata.generation;
        status.phase = Some(Phase::Blocked);
        status.operation = None;
        let blocked = blocked_by_spec(error);
        let message = format!("{}; {}", blocked.message, blocked.unblock);
        status.blocked = Some(blocked);
        for (kind, is) in [("Ready", "False"), ("Degraded", "True")] {
            status.set_condition(Condition {
                type_: kind.to_owned(),
                status: is.to_owned(),
                reason: SPEC_REFUSED.to_owned(),
                message: message.clone(),
                observed_generation: self.object.metadata.generation,
                last_transition_time: to_kubernetes_time(Clock.now()),
            });
        }
        status.set_about();
        // If somebody has changed the resource meanwhile, the next turn checks the new spec.
        self.write_status(status).await.map(drop)
    }

    /// Reports in the status what the last turns failed at. `None` means that the last turn did not
    /// fail.
    ///
    /// # Errors
    ///
    /// [`PodsError::Api`].
    pub async fn report_failure(
        &mut self,
        lasting_failure: Option<(&'static str, String)>,
    ) -> Result<(), PodsError> {
        // If this is the same failure as before, the status already reports it.
        if self.problems.lasting_failure == lasting_failure {
            return Ok(());
        }
        self.problems.lasting_failure = lasting_failure;
        let Some((reason, what)) = self.problems.lasting_failure.clone() else { return Ok(()) };
        let mut status = self.status().clone();
        for (kind, is) in [("Ready", "False"), ("Degraded", "True")] {
            status.set_condition(Condition {
                type_: kind.to_owned(),
                status: is.to_owned(),
                reason: reason.to_owned(),
                message: what.clone(),
                observed_generation: self.object.metadata.generation,
                last_transition_time: to_kubernetes_time(Clock.now()),
            });
        }
        status.set_about();
        self.write_status(status).await.map(drop)
    }

    /// What the metrics show besides the report.
    pub fn facts_for_metrics(&self) -> PlatformFacts<'_> {
        let ClusterStatus { blocked, operation, .. } = self.status();
        PlatformFacts {
            store_problem: self.store_problem(),
            obstacle: blocked
                .as_ref()
                .map(|it| &*it.reason)
                .filter(|it| [SPEC_REFUSED, NO_PLACE, NAME_TAKEN].contains(it)),
            operation_since: operation
                .as_ref()
                .map(|it| Timestamp(it.since.0.as_millisecond().unsigned_abs())),
            deadlines: self.backups().map(|(spec, report)| report.deadlines(spec)),
            api_writes: Some(self.writes()),
        }
    }

    /// The state of TLS, users and backups.
    pub(super) fn services(&self) -> ServiceStatus {
        let backup = self.backup.report.as_ref().map(|it| it.status.clone());
        ServiceStatus { tls: self.tls.status.clone(), auth: self.status().auth.clone(), backup }
    }

    /// The status as it should be while this step is carried out.
    pub(super) fn build_status(&self, plan: TurnPlan<'_>) -> ClusterStatus {
        let TurnPlan { wanted, seen, step, raw } = plan;
        let is_paused = self.object.spec.is_paused();
        let report = Report::new(
            wanted,
            seen,
            step.clone(),
            self.services(),
            Supervision::by_reconciler(is_paused),
        );
        let mut status = self.status().clone();
        let list = seen.members.known();
        let is_current = status.observed_generation == self.object.metadata.generation;
        status.observed_generation = self.object.metadata.generation;
        status.cluster_id = status.founding.as_ref().and_then(|f| f.cluster).or(status.cluster_id);
        status.replicas = u32::try_from(seen.nodes.len()).unwrap_or(u32::MAX);
        status.selector = self.names.label_selector();
        status.endpoints = self.client_endpoints();
        status.members = self.member_statuses(plan);
        status.smallest_volume = self.smallest_volume(raw);
        ServiceStatus { tls: status.tls, auth: status.auth, backup: status.backup } =
            report.services.clone();
        status.remains.clone_from(&self.outage.remains);
        status.superseded = report.is_superseded.or(status.superseded).filter(|it| *it);
        if list.is_some()
            && report
                .moves
                .as_ref()
                .zip(status.standby.as_ref())
                .is_none_or(|(new, old)| new.outdates(old))
        {
            status.standby.clone_from(&report.moves);
        }
        let is_ready = |m: &&MemberStatus| m.role == Some(Role::Voter) && m.is_serving();
        let ready = status.members.iter().filter(is_ready).count();
        status.ready_replicas = u32::try_from(ready).unwrap_or(u32::MAX);
        if list.is_some() {
            status.voting_members = u32::try_from(report.counts.voters).unwrap_or(u32::MAX);
        }
        let leader = list.and_then(|l| l.leader);
        status.leader = status
            .members
            .iter()
            .find(|m| m.id.is_some() && m.id == leader)
            .map(|m| m.name.clone());
        let versions = raw.statuses.values().map(|s| s.version.clone());
        status.current_version = versions.min().or(status.current_version);
        let now = to_kubernetes_time(seen.now);
        // A request is often the answer to what blocks the planner, so its own obstacle comes first.
        let awaiting = status.places.iter().find(|(node, it)| self.needs_trial(node, it, raw));
        let awaiting = awaiting.map(|(node, _)| node.clone());
        let unplaced = self.problems.unplaced_successor.clone().filter(|_| awaiting.is_some());
        let placing = awaiting.filter(|_| *step == Step::Done && unplaced.is_none());
        status.blocked = unplaced
            .or_else(|| self.blocked_status(&report, raw))
            .or_else(|| self.blocked_by_move(&report));
        let (kind, text) = if *step == Step::Done
            && report.services.auth_phase() == AuthPhase::Applying
        {
            (Some(("ApplyingAuth", None)), "apply the users and roles".to_owned())
        } else if step.is_settled() && self.object.spec.is_hibernated() {
            (Some(("Hibernating", None)), "stop the backup job, and then all members".to_owned())
        } else if *step == Step::Done && report.services.is_moving_tls() && status.blocked.is_none()
        {
            let text = "wait for the next stage of TLS; with OnDelete, delete one pod at a time";
            (Some(("Rolling", None)), text.to_owned())
        } else if let Some(it) =
            report.moves.as_ref().filter(|it| *step == Step::Done && it.is_under_way())
        {
            (Some(("Following", None)), it.without_figures().to_string())
        } else if let Some(node) = placing {
            (Some(("Placing", None)), format!("find a place for the next member of {node}"))
        } else {
            (operation_of_step(step), self.describe_step(wanted, step, raw))
        };
        status.operation = kind.map(|(kind, member)| {
            let same = status.operation.as_ref().filter(|o| o.kind == kind && o.member == member);
            let same = same.filter(|o| !from_kubernetes_time(&o.since).is_in_future(seen.now));
            Operation {
                kind: kind.to_owned(),
                step: text,
                why: (!step.is_settled()).then(|| reason_for_step(wanted, seen, step).to_owned()),
                member,
                since: same.map_or_else(|| now.clone(), |o| o.since.clone()),
            }
        });
        // The plan is made again only when an operation begins or ends, and not each time the text
        // of its step changes.
        let previous_operation = self.status().operation.as_ref().map(|o| &o.kind);
        if !is_current || previous_operation != status.operation.as_ref().map(|o| &o.kind) {
            let planned_steps = simulate(wanted, seen, MAX_PLANNED_STEPS);
            let steps = planned_steps.into_iter().map(|planned| planned.text);
            status.plan = steps.filter(|step| step != "done").collect();
        }
        status.phase = Some(cluster_phase(&status, step, is_paused));
        self.set_conditions(&mut status, seen, &report);
        status
    }

    fn set_conditions(&self, status: &mut ClusterStatus, seen: &Observed, report: &Report) {
        let (list, now) = (seen.members.known(), to_kubernetes_time(seen.now));
        let (problem, is_paused) = (self.most_important_problem(), self.object.spec.is_paused());
        let is_available = self.times.availability.is_available(seen.now);
        let conditions_now =
            cluster_conditions(status, seen, report, (is_available, is_paused), problem);
        let drain_warning = self.drain_warning(list.map(|it| it.members.len()));
        for (kind, is_true, reason, message) in conditions_now {
            let message = match drain_warning {
                Some(warning) if kind == "Ready" && is_true => format!("{message}; {warning}"),
                _ => message,
            };
            let message = match self.crashes() {
                // A report of two operators is read back from the status, and would grow each time.
                Some(crashes) if kind == "Degraded" && is_true && reason != TWO_OPERATORS => {
                    format!("{message}; {crashes}")
                }
                _ => message,
            };
            status.set_condition(Condition {
                type_: kind.to_owned(),
                status: if is_true { "True" } else { "False" }.to_owned(),
                reason: reason.to_owned(),
                message,
                observed_generation: self.object.metadata.generation,
                last_transition_time: now.clone(),
            });
        }
        self.set_store_condition(status, is_available, now.clone());
        self.set_backup_condition(status, now);
        status.set_about();
    }

    /// Alarms have a condition of their own, because `status.blocked` has room for one reason only.
    fn set_store_condition(&self, status: &mut ClusterStatus, is_available: bool, now: Time) {
        let (is, reason, message) = match self.store_problem() {
            _ if !is_available => ("Unknown", "NoQuorum", String::new()),
            Some(problem) => (
                if problem.refuses_writes() { "False" } else { "True" },
                problem.reason(),
                self.advice(&problem.to_string()),
            ),
            None => ("True", "NoAlarm", String::new()),
        };
        status.set_condition(Condition {
            type_: "StoreHealthy".to_owned(),
            status: is.to_owned(),
            reason: reason.to_owned(),
            message,
            observed_generation: self.object.metadata.generation,
            last_transition_time: now,
        });
    }

    /// Set while an alarm waits for a person. During a change, which may be its remedy, the status
    /// shows the step instead.
    fn blocked_by_alarm(&self, step: &Step) -> Option<Blocked> {
        let alarm = self.store_problem().filter(|it| it.refuses_writes() && *step == Step::Done)?;
        Some(Blocked {
            reason: alarm.reason().to_owned(),
            message: format!("writes are refused: {}", alarm.cause()),
            unblock: self.advice(&alarm.remedy()),
        })
    }

    fn blocked_by_move(&self, report: &Report) -> Option<Blocked> {
        let MoveStatus { phase, problem, .. } =
            report.moves.as_ref().filter(|_| report.step == Step::Done)?;
        let problem = self.advice(problem.as_ref()?);
        let (message, unblock) =
            problem.rsplit_once("; ").unwrap_or((&problem, "it is tried again"));
        let reason = if *phase == MovePhase::HandedOver { "HandedOver" } else { "Standby" };
        Some(Blocked {
            reason: reason.to_owned(),
            message: message.to_owned(),
            unblock: unblock.to_owned(),
        })
    }

    /// The backups have a condition of their own, because the cluster serves without them.
    fn set_backup_condition(&self, status: &mut ClusterStatus, now: Time) {
        const KIND: &str = "BackupReady";
        let Some(backup) = &status.backup else {
            return status.conditions.retain(|it| it.type_ != KIND);
        };
        let (is, reason) = match &backup.problem {
            Some(_) => ("False", "Failing"),
            None if backup.ready => ("True", "UpToDate"),
            None => ("False", "Starting"),
        };
        let message = backup.describe();
        status.set_condition(Condition {
            type_: KIND.to_owned(),
            status: is.to_owned(),
            reason: reason.to_owned(),
            message,
            observed_generation: self.object.metadata.generation,
            last_transition_time: now,
        });
    }

    /// Why the operator cannot continue: what blocks the planner, or else a refused spec.
    fn blocked_status(&self, report: &Report, raw: &RawObservation) -> Option<Blocked> {
        let step = &report.step;
        if let Step::Blocked { why } = step {
            let silent =
                if let Obstacle::QuorumLost { silent, .. } = why { &silent[..] } else { &[] };
            let machines = silent.iter().filter_map(|node| {
                let machine =
                    raw.pods.get(&self.place(node)?.pod)?.spec.as_ref()?.node_name.as_ref()?;
                Some(format!("; {node} is on the machine {machine}"))
            });
            let mut message = report.explain(why) + &machines.collect::<String>();
            let mut unblock = self.advice(&why.how_to_unblock());
            // The planner sees such a pod as a node that prepares, and would advise reading its log.
            let is_outage = matches!(why, Obstacle::QuorumLost { .. });
            if let Some(pods) = self.describe_unschedulable_pods(raw).filter(|_| is_outage) {
                message = format!("{pods}; {message}");
                unblock = format!(
                    "uncordon the machines, bring them back or make room there (kubectl get nodes); {unblock}"
                );
            }
            return Some(Blocked { reason: why.reason().to_owned(), message, unblock });
        }
        let refused = self
            .problems
            .refused_client_service
            .as_ref()
            .or(self.problems.refused_network_policy.as_ref())
            .or(self.problems.refused_volume_change.as_ref());
        let by_spec = self.spec_check.error.as_ref().or(refused).map(blocked_by_spec);
        by_spec
            .or_else(|| self.blocked_by_taken_names())
            .or_else(|| self.blocked_by_certificates())
            .or_else(|| self.blocked_by_alarm(step))
            .or_else(|| self.blocked_by_auth())
    }

    fn describe_unschedulable_pods(&self, raw: &RawObservation) -> Option<String> {
        let pods = self.pod_wait_reasons(raw).into_iter().filter_map(|(node, why)| {
            interpret::is_unschedulable(raw.pods.get(&self.place(&node)?.pod)?)
                .then(|| format!("{node} has no machine ({why})"))
        });
        pods.reduce(|all, it| format!("{all}; {it}"))
    }

    /// A step as a sentence. If the step waits for pods, the sentence contains why they wait.
    fn describe_step(&self, wanted: &Wanted, step: &Step, raw: &RawObservation) -> String {
        let is_restoring = wanted.is_restored && self.status().cluster_id.is_none();
        let text = match step {
            Step::Wait { .. } if is_restoring => {
                "wait for the first node to restore the snapshot".to_owned()
            }
            _ => step.to_string(),
        };
        if !matches!(step, Step::Wait { .. }) {
            return text;
        }
        let reasons = self.pod_wait_reasons(raw);
        let details: Vec<_> = reasons.iter().map(|(node, why)| format!("{node}: {why}")).collect();
        if details.is_empty() { text } else { format!("{text} ({})", details.join("; ")) }
    }

    fn member_statuses(
        &self,
        TurnPlan { wanted, seen, raw, .. }: TurnPlan<'_>,
    ) -> Vec<MemberStatus> {
        let list = seen.members.known();
        let entry = |id: Option<MemberId>| -> Option<&Member> {
            list?.members.iter().find(|m| Some(m.id) == id)
        };
        seen.nodes
            .iter()
            .map(|(name, node)| {
                let id = member_of(wanted, seen, name);
                let place = self.place(name);
                MemberStatus {
                    name: name.clone(),
                    id,
                    incarnation: self.incarnations.get(name).copied(),
                    role: entry(id).map(|m| m.role),
                    health: NodeHealth::of(node),
                    version: raw.statuses.get(name).map(|s| s.version.clone()),
                    pod: place.filter(|p| p.started).map(|p| p.pod.clone()),
                    volume: place.filter(|p| p.started).and_then(|p| p.volume.clone()),
                }
            })
            .collect()
    }

    /// Records which data directory each node's member has.
    pub(super) fn record_incarnations(&mut self, raw: &RawObservation) {
        for (node, place) in &self.status().places.clone() {
            let reported = raw.reports.get(node).and_then(|w| w.incarnation);
            let recorded =
                || interpret::volume_incarnation(raw.claims.get(place.volume.as_ref()?)?);
            match reported.or_else(recorded) {
                Some(incarnation) => drop(self.incarnations.insert(node.clone(), incarnation)),
                None => drop(self.incarnations.remove(node)),
            }
        }
    }

    fn advice(&self, text: &str) -> String {
        kubectl_advice(&self.names.namespace, &self.names.cluster, text)
    }
}

/// The planner's advice, with `quorate replace` as the `kubectl` command that does the same.
///
/// Each command names the namespace, because another one may have a cluster of the same name.
pub fn kubectl_advice(namespace: &str, name: &str, advice: &str) -> String {
    let cluster = format!("{name} -n {namespace}");
    let command = format!("kubectl annotate etcdcluster {cluster} {}=", super::REPLACE_ANNOTATION);
    let volumes = "bring a lost volume back (kubectl get pv)";
    advice
        .replace("quorate replace ", &command)
        .replace("`quorate promote", &format!("`kubectl quorate promote {cluster}"))
        .replace("with: quorate recover", &format!("with: kubectl quorate recover {cluster}"))
        .replace("bring a lost data dir back (quorate aside list NODE)", volumes)
        .replace(
            "end the processes of",
            "bring back machines that are down (kubectl get nodes), or else delete the pods of",
        )
        .replace("if they hang (kill -9)", "if they hang")
}

fn blocked_by_spec(error: &SpecError) -> Blocked {
    let message = if error.path.is_empty() {
        error.what.clone()
    } else {
        format!("{}: {}", error.path, error.what)
    };
    Blocked { reason: SPEC_REFUSED.to_owned(), message, unblock: error.fix.clone() }
}

/// The operation that a step belongs to, in one word, and the member that it is about.
fn operation_of_step(step: &Step) -> Option<(&'static str, Option<MemberId>)> {
    Some(match step {
        Step::Found { .. } => ("Founding", None),
        Step::Start { nodes } => ("Starting", nodes.first().map(|n| n.member)),
        Step::Stop { member, why, .. } => match why {
            StopReason::Restart => ("Rolling", *member),
            StopReason::Retired | StopReason::FoundingGivenUp | StopReason::Silent => {
                ("Stopping", *member)
            }
        },
        Step::MoveLeader { from, .. } => ("MovingLeader", Some(*from)),
        Step::Remove { member, why, .. } => match why {
            RemoveReason::Replace(_)
            | RemoveReason::NoProgress
            | RemoveReason::LearnerMoves
            | RemoveReason::NeverVotes => ("Replacing", Some(*member)),
            RemoveReason::Unwanted | RemoveReason::ForeignUnstarted => ("Removing", Some(*member)),
        },
        Step::AddLearner { .. } => ("Joining", None),
        Step::Promote { member, .. } => ("Promoting", Some(*member)),
        Step::UpdatePeerUrls { member, .. } => ("Moving", Some(*member)),
        Step::ForgetNode { .. } => ("ForgettingNode", None),
        Step::Upkeep(upkeep) => (upkeep.operation(), upkeep.paused_member()),
        Step::Wait { what, .. } => match what {
            WaitReason::Starting(_) | WaitReason::Retry { .. } => ("Starting", None),
            WaitReason::CatchUp(member) => ("CatchingUp", Some(*member)),
            WaitReason::Defragmentation(_) => ("Defragmenting", None),
            WaitReason::Backup => ("WaitingForBackup", None),
            WaitReason::Canary { .. } => ("JudgingCanary", None),
            WaitReason::OtherClusters => ("Queued", None),
            WaitReason::Quorum(_) => ("WaitingForQuorum", None),
            WaitReason::Unknown(_) | WaitReason::Agents(_) | WaitReason::Pause => ("Looking", None),
            WaitReason::RemediationDelay { .. } | WaitReason::Stall { .. } => ("Dwelling", None),
            WaitReason::HealthyVoters(_) => ("WaitingForVoters", None),
            WaitReason::ForeignMember(member) => ("WaitingForMember", Some(*member)),
        },
        Step::Blocked { .. } | Step::Done => return None,
    })
}

/// The state of the cluster in one word, for `phase` in the status.
fn cluster_phase(status: &ClusterStatus, step: &Step, is_paused: bool) -> Phase {
    let is_founded = status.founding.as_ref().is_some_and(|f| f.cluster.is_some());
    match step {
        _ if is_paused => Phase::Paused,
        Step::Blocked { why: Obstacle::RecoveryRequired(_) } => Phase::RecoveryRequired,
        Step::Blocked { .. } => Phase::Blocked,
        Step::Done if status.blocked.is_some() => Phase::Blocked,
        Step::Done if status.operation.is_none() => Phase::Ready,
        _ if is_founded => Phase::Progressing,
        _ => Phase::Founding,
    }
}

#[cfg(test)]
mod tests {
    use quorate_plan::Loss;

    use super::*;

    #[test]
    fn advice_for_a_lost_quorum_names_no_command_that_works_on_a_single_machine_only() {
        let lost = Obstacle::RecoveryRequired(Loss::Quorum(String::new()));
        let advice = kubectl_advice("db", "c", &lost.how_to_unblock());
        assert!(advice.contains("kubectl get pv") && !advice.contains("aside"), "{advice}");
        let (cause, nodes, silent) =
            (String::new(), String::new(), vec![quorate_cluster::NodeName("c-0".to_owned())]);
        let advice = kubectl_advice(
            "db",
            "c",
            &Obstacle::QuorumLost { cause, nodes, silent }.how_to_unblock(),
        );
        assert!(advice.starts_with("bring back machines") && !advice.contains("kill"), "{advice}");
        assert_eq!(
            kubectl_advice("db", "c", "look at c-0, then say: quorate replace c-0"),
            "look at c-0, then say: kubectl annotate etcdcluster c -n db quorate.dev/replace=c-0"
        );
    }
}
