//! Copies what other agents have recorded, and keeps the known members up to date (safety 27, 34).
//!
//! Records are sets keyed by member ID, so merging them is a union, and the order in which the
//! agents read each other's pages does not matter.

use std::collections::BTreeMap;

use quorate_cluster::{
    ClusterRecord, LedgerEntry, MemberId, Observed, ReplaceRequest, Timestamp, Wanted,
};
use quorate_plan::member_of;
use quorate_reconcile::membership::LEDGER_WINDOW_MS;

use super::survey::Survey;
use crate::machine::hosts::pages::page::{HostPage, KnownMember, KnownMembers};

/// How long a member has to go on answering after it has reported an index as applied, before its
/// own log is expected to have that entry. A member can apply an entry before its own fsync ends.
const FSYNC_ALLOWANCE_MS: u64 = 900;

/// Adds the replacements, adopted voters and requests on a page to this host's record.
pub(crate) fn merge_record(
    record: &mut ClusterRecord,
    members: &KnownMembers,
    page: &HostPage,
    now: Timestamp,
) {
    let time_of = |age_ms: u64| Timestamp(now.0.saturating_sub(age_ms));
    for entry in page.ledger.iter().filter(|entry| entry.age_ms < LEDGER_WINDOW_MS) {
        if !record
            .ledger
            .iter()
            .any(|known| known.member == entry.member && known.what == entry.what)
        {
            record.ledger.retain(|known| now.since(known.at) <= LEDGER_WINDOW_MS);
            let node = entry.node.clone();
            let at = time_of(entry.age_ms);
            record.ledger.push(LedgerEntry { node, member: entry.member, at, what: entry.what });
        }
    }

    record.adopted.extend(&page.adopted);

    // Of two requests for a node, the one for its present member wins whatever their ages are,
    // because an age is wrong if a clock was set while its agent was down.
    let rank = |request: &ReplaceRequest| {
        (request.member.is_some_and(|id| members.contains_key(&id)), request.at)
    };
    for (node, request) in &page.requests {
        let other = ReplaceRequest { member: request.member, at: time_of(request.age_ms) };
        let own = record.requests.entry(node.clone()).or_insert(other);
        if own.member != other.member && rank(&other) > rank(own) {
            *own = other;
        }
    }
}

/// Adds the members on a page to those that this host knows, unless a quorum says that they are
/// removed.
pub(crate) fn merge_members(members: &mut KnownMembers, page: &HostPage, survey: &Survey) {
    for (id, other) in &page.members {
        if survey
            .members
            .known()
            .is_some_and(|list| list.members.iter().all(|member| member.id != *id))
        {
            continue;
        }

        let own = members.entry(*id).or_insert_with(|| other.clone());
        // The index of a member that answers is taken from its own status.
        if survey.statuses.values().all(|status| status.member != *id) {
            own.acknowledged_index = own.acknowledged_index.max(other.acknowledged_index);
        }
    }
}

/// Updates the known members from the members' own answers.
#[derive(Debug, Default)]
pub(crate) struct MemberTracker {
    /// The applied index that each member has reported and may not have persisted yet, and when.
    reported: BTreeMap<MemberId, (u64, Timestamp)>,
}

impl MemberTracker {
    pub(crate) fn update(
        &mut self,
        members: &mut KnownMembers,
        wanted: &Wanted,
        survey: &Survey,
        observed: &Observed,
    ) {
        update_places(members, wanted, survey, observed);

        let has_quorum = survey.members.known().is_some();
        let earlier = std::mem::take(&mut self.reported);
        for status in survey.statuses.values() {
            let Some(member) = members.get_mut(&status.member) else { continue };

            // The commit index would not do: a member that catches up knows it before it has the
            // entries.
            let latest = (status.applied_index, observed.now);
            let (index, at) = earlier.get(&status.member).copied().unwrap_or(latest);
            if observed.now.since(at) < FSYNC_ALLOWANCE_MS {
                self.reported.insert(status.member, (index, at));
                continue;
            }

            self.reported.insert(status.member, latest);
            // The index may go down only together with that of a whole quorum, which happens if a
            // person has put older data back on all hosts.
            let is_behind =
                survey.statuses.values().any(|other| other.raft_index >= member.acknowledged_index);
            let has_leader_answered =
                survey.statuses.values().any(|other| other.leader == Some(other.member));
            let has_quorum_gone_back = has_quorum && has_leader_answered && !is_behind;
            if index > member.acknowledged_index || has_quorum_gone_back {
                member.acknowledged_index = index.min(status.applied_index);
            }
        }
    }
}

/// Records where each listed member runs, and forgets the members that are no longer listed. A
/// member that belongs to no node is not recorded, so that the planner goes on treating it as
/// foreign.
fn update_places(
    members: &mut KnownMembers,
    wanted: &Wanted,
    survey: &Survey,
    observed: &Observed,
) {
    let Some(list) = survey.members.known() else { return };
    for (name, place) in &survey.places {
        let Some(id) = member_of(wanted, observed, name) else { continue };
        let peer_url = observed.nodes.get(name).and_then(|node| node.peer_url.clone());
        let member = KnownMember {
            node: place.node.clone(),
            peer_url: peer_url.unwrap_or_else(|| place.peer_url.clone()),
            client_url: place.client_url.clone(),
            acknowledged_index: members.get(&id).map_or(0, |known| known.acknowledged_index),
        };
        members.insert(id, member);
    }

    members.retain(|id, _| list.members.iter().any(|member| member.id == *id));
}
