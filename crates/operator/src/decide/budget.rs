//! Which members and pods the disruption budget counts (safety 23).

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use kube::core::{Selector, SelectorExt};
use quorate_cluster::{Health, Member, MemberId, NodeName, Observed, Process, Role, Wanted};

use crate::cluster::Cluster;
use crate::readings::{RawObservation, interpret};

/// How long a founding node that waits for the others is protected from eviction.
const FOUNDING_NODE_PROTECTION_MS: u64 = 60_000;

/// How many members the budget has to count; `None` while the member list is unknown. A learner
/// counts once it answers, so that the budget is raised before the promotion. A learner that does
/// not run or has stopped catching up does not count: it is not going to be promoted, and must not
/// block drains until somebody repairs it.
pub(crate) fn budgeted_members(wanted: &Wanted, seen: &Observed) -> Option<usize> {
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

    let counts = |member: &&Member| member.role == Role::Voter || makes_progress(member);
    Some(list.members.iter().filter(counts).count())
}

/// Whether a budget applies to a pod. A budget without a selector applies to none.
pub(crate) fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.clone());
    let selector = selector.and_then(|selector| Selector::try_from(selector).ok());
    selector.is_some_and(|selector| selector.matches(pod.labels()))
}

/// Whether a pod should be labelled as a voter's; `None` while that is unknown. Until the
/// cluster is known to be founded, its founding nodes count as voters, because they may begin
/// to serve at any moment. A node that makes no progress does not count, because the budget
/// would keep it on its machine through every drain.
pub(crate) fn should_label_voter(
    cluster: &Cluster,
    node: &NodeName,
    member: Option<MemberId>,
    pod: &Pod,
    seen: &Observed,
    raw: &RawObservation,
) -> Option<bool> {
    if let Some(list) = seen.members.known() {
        let is_own_voter =
            |listed: &Member| Some(listed.id) == member && listed.role == Role::Voter;
        return Some(list.members.iter().any(is_own_voter));
    }

    let founding = cluster.status().founding.as_ref()?;
    if founding.cluster.is_some() || !founding.started.contains(node) {
        return None;
    }

    let created_at = pod.metadata.creation_timestamp.as_ref();
    let is_new = created_at.is_none_or(|at| {
        raw.now.since(interpret::to_timestamp(&at.0)) < FOUNDING_NODE_PROTECTION_MS
    });
    let process = seen.nodes.get(node).map(|observed| &observed.process);
    Some(is_new || matches!(process, Some(Process::Running { .. })))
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
            awaits_machine: false,
            unreachable_since: None,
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
            rollout: quorate_cluster::RolloutPolicy::default(),
            standby: quorate_cluster::standby::WantedStandby::default(),
            delays: quorate_cluster::Delays::default(),
            is_restored: false,
            defaults: quorate_cluster::Defaults::Former,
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
    }
}
