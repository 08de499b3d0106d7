//! The disruption budget of a cluster, and evictions that have to respect it (safety 23).
//!
//! The budget says how many voters have to stay, and Kubernetes compares that with the number of
//! pods that are ready. Drains by people and stops that the operator plans are both evictions, so
//! together they cannot cost the quorum.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt};
use quorate_cluster::spec::Storage;
use quorate_cluster::{Health, Member, NodeName, Observed, Role, Wanted, quorum};
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;

use super::act::has_status_code;
use super::raw_observation::RawObservation;
use super::status::NodePlace;
use super::{Notice, PodExecutor, PodsError, SupportingObjectInputs, interpret, with_retries};

/// If the kubelet has reported a member that serves as not ready for this long, the probe of its
/// pod does not fit the member, and waiting does not help.
const STALE_READINESS_MS: u64 = 30_000;

/// How many members the budget has to count; `None` while the member list is unknown. A learner
/// counts once it answers, so that the budget is raised before the promotion. A learner that does
/// not run or has stopped catching up does not count: it is not going to be promoted, and must not
/// block drains until somebody repairs it.
pub(super) fn budgeted_members(wanted: &Wanted, seen: &Observed) -> Option<usize> {
    let list = seen.members.known()?;
    let patience = wanted.remediation.learner_timeout_seconds.saturating_mul(1000);
    let makes_progress = |learner: &Member| {
        seen.nodes.values().any(|node| match node.health {
            Health::Answers { member, caught_up, progress_at, .. } => {
                member == learner.id && (caught_up || seen.now.since(progress_at) < patience)
            }
            Health::NotAsked | Health::Silent | Health::Stalled { .. } => false,
        })
    };
    Some(list.members.iter().filter(|m| m.role == Role::Voter || makes_progress(m)).count())
}

impl PodExecutor {
    /// Why no drain can end and what helps, if the cluster has one member and is meant to stay so.
    /// The operator is not told of refused evictions, so it says this in advance.
    pub(super) fn drain_warning(&self, members: Option<usize>) -> Option<&'static str> {
        let spec = &self.object.spec;
        if members != Some(1) || spec.replicas.unwrap_or(1) != 1 || !spec.wants_disruption_budget()
        {
            return None;
        }
        Some(match spec.storage() {
            Storage::Volume(_) => {
                "a drain of the only member's machine waits forever: scale to 3, or set \
                 spec.podDisruptionBudget.enabled: false to accept the outage"
            }
            Storage::EmptyDir(_) => {
                "a drain of the only member's machine waits forever, because the data would be \
                 lost with its pod: scale to 3"
            }
        })
    }

    /// Applies the disruption budget, or deletes it if the spec does not want one.
    /// `budgeted_members` is `None` while no member list was ever read. Then the budget of a cluster
    /// that is being founded follows from the wanted size, and a cluster that was founded before
    /// this operator started keeps the budget that it has.
    pub(super) async fn apply_or_delete_budget(
        &mut self,
        inputs: SupportingObjectInputs,
    ) -> Result<(), PodsError> {
        let SupportingObjectInputs { budgeted_members, must_all_pods_stay, .. } = inputs;
        let name = self.names.cluster.clone();
        let api = self.api::<PodDisruptionBudget>();
        let live = with_retries(|| api.get_opt(&name)).await;
        let live = live.map_err(PodsError::api_error("read the budget"))?;
        if self.object.spec.wants_disruption_budget() {
            let current = live.as_ref().and_then(|it| match it.spec.as_ref()?.min_available {
                Some(IntOrString::Int(min_available)) => usize::try_from(min_available).ok(),
                _ => None,
            });
            let is_founded = self.status().founding.as_ref().is_some_and(|f| f.cluster.is_some());
            let target = usize::try_from(self.object.spec.replicas.unwrap_or(1)).unwrap_or(1);
            let min_available = match budgeted_members {
                Some(members) if must_all_pods_stay => members,
                Some(members) => quorum(members),
                None => current.filter(|_| is_founded).unwrap_or_else(|| quorum(target)),
            };
            let budget = self.builder().disruption_budget(min_available)?;
            self.apply_if_changed_from(&budget, live.as_ref()).await?;
            if let Some(warning) = self.drain_warning(budgeted_members) {
                let notice = Notice { reason: "OnlyMember", message: warning.to_owned() };
                self.problems.notice.get_or_insert(notice);
            }
        } else if let Some(budget) = live.filter(|it| self.object.owns(it)) {
            self.delete(&budget, "delete the budget").await?;
        }
        Ok(())
    }

    /// Looks for pods that more than one budget selects. Kubernetes refuses to evict such a pod,
    /// whatever the budgets allow.
    pub(super) async fn detect_budget_conflict(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let api = self.api::<PodDisruptionBudget>();
        let all = ListParams::default();
        let budgets = match with_retries(|| api.list(&all)).await {
            Ok(listed) => listed.items,
            // An older installation does not have the permission to list budgets. Then the conflict
            // is noticed when an eviction is refused.
            Err(e) if has_status_code(&e, 403) => return Ok(()),
            Err(e) => return Err(PodsError::api_error("list the budgets")(e)),
        };
        let mut found = None;
        for place in self.status().places.values() {
            let Some(pod) = raw.pods.get(&place.pod) else { continue };
            let selecting: Vec<_> =
                budgets.iter().filter(|it| selects(it, pod)).map(ResourceExt::name_any).collect();
            if selecting.len() > 1 {
                found = Some(describe_budget_conflict(&self.names.cluster, &place.pod, &selecting));
                break;
            }
        }
        self.problems.budget_conflict = found;
        Ok(())
    }

    /// Evicts a pod, if the disruption budget allows it.
    pub(super) async fn evict_pod(
        &mut self,
        node: &NodeName,
        place: &NodePlace,
        pod: &Pod,
    ) -> Result<Outcome, PodsError> {
        let Err(error) = self.evict(pod).await else { return Ok(Outcome::Done) };
        let is_refused = error.status_code() == Some(429);
        if is_refused && self.is_eviction_blocked_by_probes(node).await? {
            tracing::warn!(
                pod = place.pod,
                "stopped while the others serve, though their probes fail"
            );
            self.delete_pod(pod).await?;
            return Ok(Outcome::Done);
        }
        match error.status_code() {
            Some(404) => Ok(Outcome::Done),
            Some(429 | 409) => {
                Ok(not_now(format!("{} cannot be evicted now: {}", place.pod, error.with_cause())))
            }
            code => {
                if code == Some(500)
                    && error.with_cause().contains("more than one PodDisruptionBudget")
                {
                    let found = self.problems.budget_conflict.take();
                    self.problems.budget_conflict = found.or_else(|| {
                        Some(describe_budget_conflict(&self.names.cluster, &place.pod, &[]))
                    });
                    // The budgets are read again before the next eviction, because the conflict may
                    // be solved by then.
                    self.cache.supporting_objects_applied = None;
                }
                Err(error)
            }
        }
    }

    /// Whether the budget forbids the eviction of this node's pod only because the readiness probes
    /// of other members keep failing, although these members serve. A pod keeps the probes that it
    /// was created with. Those of earlier releases fail during every alarm, and the change that
    /// ends an alarm, such as a larger quota, needs each pod to be replaced.
    async fn is_eviction_blocked_by_probes(&mut self, node: &NodeName) -> Result<bool, PodsError> {
        let raw = self.read_raw_observation().await?;
        let Some(list) = raw.members.known() else { return Ok(false) };
        let voters: Vec<_> = list.members.iter().filter(|m| m.role == Role::Voter).collect();
        let mut serving = 0;
        let mut has_stale_probe = false;
        for (name, place) in self.status().places.iter().filter(|(name, _)| *name != node) {
            let Some(pod) = raw.pods.get(&place.pod) else { continue };
            let answer = raw.statuses.get(name).filter(|it| it.leader.is_some());
            let votes = answer.is_some_and(|it| voters.iter().any(|m| m.id == it.member));
            if votes && pod.metadata.deletion_timestamp.is_none() {
                serving += 1;
                let unready = interpret::unready_since(pod);
                has_stale_probe |= unready.is_some_and(|at| raw.now.since(at) > STALE_READINESS_MS);
            }
        }
        Ok(has_stale_probe && serving >= quorum(voters.len()))
    }
}

/// Whether a budget applies to a pod. A budget without a selector applies to none.
fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|it| it.selector.clone());
    let selector = selector.and_then(|it| Selector::try_from(it).ok());
    selector.is_some_and(|it| it.matches(pod.labels()))
}

/// Describes the conflict of several budgets that select one pod, with the fix. `budgets` is empty
/// if they could not be read.
fn describe_budget_conflict(cluster: &str, pod: &str, budgets: &[String]) -> String {
    let others: Vec<_> = budgets.iter().filter(|it| *it != cluster).map(String::as_str).collect();
    let (which, fix) = if others.is_empty() {
        ("more than one disruption budget".to_owned(), "keep one (kubectl get pdb -A)".to_owned())
    } else if others.len() < budgets.len() {
        let names = others.join(", ");
        (
            format!("the disruption budgets {cluster} and {names}"),
            format!("delete {names}, or set spec.podDisruptionBudget.enabled: false"),
        )
    } else {
        (format!("the disruption budgets {}", others.join(", ")), "keep one of them".to_owned())
    };
    format!(
        "{which} select {pod}, and Kubernetes evicts no pod that has several: neither a drain nor \
         a change of the spec gets on; {fix}"
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_cluster::{
        ClusterId, ClusterRecord, Disk, EngineOptions, MemberId, MemberList, ObservedNode,
        ObservedUpkeep, Process, ReadResult, RemediationLimits, Timestamp, UpkeepPolicy,
    };
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    /// An observation of three voters, and a learner with this health.
    fn observed_with_learner(health: Health) -> Observed {
        let member = |id: u64| Member {
            id: MemberId(id),
            name: format!("c-{id}"),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            role: if id == 3 { Role::Learner } else { Role::Voter },
        };
        let members = (0..4).map(member).collect();
        let learner = ObservedNode {
            process: Process::Running { supervised: true },
            process_since: Timestamp(0),
            disk: Disk::Empty,
            stamp: None,
            promised: None,
            health,
            unhealthy_since: None,
            exit: None,
            data_gone: false,
            etcd: quorate_cluster::EtcdFindings::default(),
            peer_url: None,
            outdated: false,
            on_trial: false,
            engine_refusal: None,
        };
        Observed {
            now: NOW,
            record: ClusterRecord::default(),
            members: ReadResult::Known(MemberList { cluster: ClusterId(1), members, leader: None }),
            stores: BTreeMap::new(),
            upkeep: ObservedUpkeep::default(),
            rollout: quorate_cluster::rollout::ObservedRollout::default(),
            is_outage_lasting: false,
            first_seen: BTreeMap::new(),
            nodes: BTreeMap::from([(NodeName::from("c-3"), learner)]),
        }
    }

    #[test]
    fn a_learner_counts_before_it_is_promoted_and_not_while_it_makes_no_progress() {
        let wanted = Wanted {
            name: "c".to_owned(),
            token: "c".to_owned(),
            nodes: BTreeMap::new(),
            options: EngineOptions::default(),
            remediation: RemediationLimits::on_kubernetes(),
            upkeep: UpkeepPolicy::default(),
            rollout: quorate_cluster::rollout::RolloutPolicy::default(),
            standby: quorate_cluster::standby::WantedStandby::default(),
            delays: quorate_cluster::Delays::default(),
            is_restored: false,
        };
        let answers = |caught_up, progress_at| Health::Answers {
            member: MemberId(3),
            role: Role::Learner,
            has_leader: true,
            caught_up,
            progress_at,
        };
        for (health, members) in [
            (answers(true, Timestamp(0)), 4),
            (answers(false, NOW), 4),
            (answers(false, Timestamp(0)), 3),
            (Health::Silent, 3),
        ] {
            assert_eq!(
                budgeted_members(&wanted, &observed_with_learner(health)),
                Some(members),
                "{health:?}"
            );
        }
        let unknown = ReadResult::Unknown("no leader".to_owned());
        let seen = Observed { members: unknown, ..observed_with_learner(Health::Silent) };
        assert_eq!(budgeted_members(&wanted, &seen), None);
    }

    #[test]
    fn a_budget_applies_to_the_pods_that_its_selector_matches() {
        let pod = json!({"metadata": {"name": "c-0-abcde", "labels": {"team": "a", "tier": "db"}}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        for (selector, applies) in [
            (json!({"matchLabels": {"team": "a"}}), true),
            (json!({"matchLabels": {"team": "b"}}), false),
            (json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}), true),
            (json!({}), true),
            (json!(null), false),
        ] {
            let budget = json!({"metadata": {"name": "team"}, "spec": {"selector": selector}});
            let budget = serde_json::from_value(budget).expect("a budget");
            assert_eq!(selects(&budget, &pod), applies, "{selector}");
        }
        let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
        let text = describe_budget_conflict("c", "c-0-abcde", &names(&["c", "team"]));
        assert!(text.contains("delete team, or set spec.podDisruptionBudget.enabled"), "{text}");
        let text = describe_budget_conflict("c", "c-0-abcde", &names(&["team", "zone"]));
        assert!(text.contains("team, zone") && text.contains("keep one"), "{text}");
    }
}
