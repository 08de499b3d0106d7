//! Compares the hashes of the members' keys, to find a corrupt member (safety 50).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Client;
use quorate_cluster::{
    Alarm, HashVerdict, Health, MemberId, NodeName, Observed, Role, Timestamp, Wanted, quorum,
};
use quorate_plan::may_pause_for_hashes;
use tokio::task::JoinSet;

use crate::hash_pause::{PauseState, Pauses, Voter};

/// How long a member may take to read all its keys, besides the time that their size takes on a slow disk. It
/// shows no progress meanwhile.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);
const SLOW_DISK_BYTES_PER_SECOND: u64 = 4 << 20;
/// The pause before a difference is checked for the second time.
const CONFIRMATION_PAUSE_SECONDS: u64 = 10;
/// The pause during the alarm `CORRUPT`, and while a corrupt member cannot be replaced.
const ALARM_PAUSE_SECONDS: u64 = 60;
/// The pause after a comparison that had no result, for example because of a compaction.
const RETRY_PAUSE_SECONDS: u64 = 600;

/// A member's hash, with all that has to be equal for two hashes to be comparable.
#[derive(Clone, Debug)]
struct MemberHash {
    member: MemberId,
    hash: u32,
    /// The version, the hashed revision and the compacted revision.
    basis: (String, i64, i64),
}

/// The comparisons of one cluster. Each runs in the background, so that it delays no repair.
#[derive(Debug, Default)]
pub(crate) struct HashCheck {
    running: JoinSet<Option<HashVerdict>>,
    /// When the last comparison ended, or the cluster was first seen.
    ended_at: Option<Timestamp>,
    was_inconclusive: bool,
    had_alarm: bool,
    /// When all members last had the same keys.
    agreed_at: Timestamp,
    /// The result of the last comparison.
    last: HashVerdict,
    /// What that has in common with the one before.
    pub(crate) confirmed: HashVerdict,
    pub(crate) pause: Arc<Mutex<PauseState>>,
}

/// Whose hashes decide.
struct Electorate {
    voters: usize,
    /// The members that have joined since all last agreed. Each may be a copy of a corrupt leader.
    newcomers: BTreeSet<MemberId>,
}

impl HashCheck {
    /// What two comparisons in a row have shown.
    pub(crate) fn poll(&mut self, wanted: &Wanted, now: Timestamp) -> HashVerdict {
        if wanted.upkeep.hash_check_seconds == 0 {
            *self = HashCheck::default();
        }
        self.ended_at.get_or_insert(now);
        if let Some(result) = self.running.try_join_next() {
            let verdict = result.ok().flatten();
            (self.ended_at, self.was_inconclusive) = (Some(now), verdict.is_none());
            if let Some(verdict) = verdict {
                self.confirmed = HashVerdict {
                    corrupt: &verdict.corrupt & &self.last.corrupt,
                    is_undecided: verdict.is_undecided && self.last.is_undecided,
                };
                if verdict.is_clean() {
                    self.agreed_at = now;
                }
                self.last = verdict;
            }
        }
        self.confirmed.clone()
    }

    fn newcomers(&self, seen: &Observed) -> BTreeSet<MemberId> {
        let since =
            seen.first_seen.values().min().map_or(self.agreed_at, |it| self.agreed_at.max(*it));
        let added = seen.first_seen.iter().filter(|(_, at)| **at > since).map(|(id, _)| *id);
        // The ledger also has the replacements from before the reconciler's start.
        let replaced = seen.record.ledger.iter().filter(|it| it.at > self.agreed_at);
        let successors = replaced.filter_map(|it| seen.nodes.get(&it.node)?.health.member());
        added.chain(successors).collect()
    }

    pub(crate) fn start_if_due(
        &mut self,
        client: &Client,
        urls: &BTreeMap<NodeName, String>,
        wanted: &Wanted,
        seen: &Observed,
    ) {
        let has_alarm = seen.stores.values().flat_map(|it| &it.alarms).any(Alarm::is_corrupt);
        self.had_alarm &= has_alarm;
        // On several hosts, the former lead agent may have handed over for the last hash.
        if seen.upkeep.hashing.is_some() && self.running.is_empty() {
            self.ended_at = Some(seen.now);
        }
        let pause = self.pause_seconds(has_alarm).min(wanted.upkeep.hash_check_seconds);
        let members = seen.members.known().into_iter().flat_map(|it| &it.members);
        let voters = members.filter(|it| it.role == Role::Voter).count();
        // All releases of the embedded engine report the same version.
        let is_uniform = seen.nodes.values().all(|it| !it.outdated);
        let is_due = self.ended_at.is_some_and(|at| seen.now.since(at) >= pause * 1000);
        if pause == 0 || voters < 3 || !is_uniform || !is_due || !self.running.is_empty() {
            return;
        }
        let is_upstream = seen.upkeep.volumes.values().any(|it| it.has_etcd_file);
        let is_routine = !has_alarm && self.last.is_clean();
        if is_upstream && is_routine && !may_pause_for_hashes(wanted, seen) {
            return;
        }
        self.had_alarm = has_alarm;
        self.pause = Arc::default();
        let may_lead = seen.nodes.values().filter_map(|it| match it.health {
            Health::Answers { member, caught_up: true, .. } => Some(member),
            _ => None,
        });
        let pauses = is_upstream.then(|| Pauses {
            state: Arc::clone(&self.pause),
            client: client.clone(),
            is_routine,
            may_lead: may_lead.collect(),
        });
        let urls = urls.iter().filter(|it| seen.stores.contains_key(it.0));
        let urls = urls.map(|(node, url)| (node.clone(), url.clone())).collect();
        let bytes = seen.stores.values().map(|it| it.bytes_in_use).max().unwrap_or(0);
        let client = client
            .with_timeout(HASH_TIMEOUT + Duration::from_secs(bytes / SLOW_DISK_BYTES_PER_SECOND));
        let electorate = Electorate { voters, newcomers: self.newcomers(seen) };
        self.running
            .spawn(async move { compare(&client, urls, pauses.as_ref(), &electorate).await });
    }

    fn pause_seconds(&self, has_alarm: bool) -> u64 {
        if has_alarm && !self.had_alarm || self.last != self.confirmed && !self.was_inconclusive {
            CONFIRMATION_PAUSE_SECONDS
        } else if has_alarm || !self.last.is_clean() {
            ALARM_PAUSE_SECONDS
        } else if self.was_inconclusive {
            RETRY_PAUSE_SECONDS
        } else {
            u64::MAX
        }
    }
}

async fn compare(
    client: &Client,
    urls: Vec<(NodeName, String)>,
    pauses: Option<&Pauses>,
    electorate: &Electorate,
) -> Option<HashVerdict> {
    let mut voters = Vec::new();
    for (node, url) in urls {
        voters.push(Voter { node, status: client.status(&url).await.ok()?, url });
    }
    voters.retain(|it| it.status.role == Role::Voter);
    voters.sort_by_key(|it| it.status.leader == Some(it.status.member));
    let common = voters.iter().map(|it| it.status.revision).min()?;
    // An idle etcd may have compacted at this revision. Asked for it by its number, it would refuse, or
    // answer from a cache that can be wrong (etcd's issues 14325 and 15919).
    if voters.iter().all(|it| it.status.revision == common)
        && let Some(hashes) = read_hashes(client, &voters, pauses, None).await
    {
        return judge(&hashes, electorate);
    }
    judge(&read_hashes(client, &voters, pauses, Some(common)).await?, electorate)
}

/// Asks one member after the other, so that the others have their disks for the clients.
async fn read_hashes(
    client: &Client,
    voters: &[Voter],
    pauses: Option<&Pauses>,
    revision: Option<i64>,
) -> Option<Vec<MemberHash>> {
    let mut hashes: Vec<MemberHash> = Vec::new();
    for voter in voters {
        if let Some(pauses) = pauses {
            let agree = hashes.windows(2).all(|it| it[0].hash == it[1].hash);
            let agreeing: Vec<_> = hashes.iter().filter(|_| agree).map(|it| it.member).collect();
            pauses.begin(voter, voters, &agreeing).await?;
        }
        let Voter { url, status, .. } = voter;
        let answer = client.hash_kv(url, revision.unwrap_or(0)).await.ok()?;
        if let Some(pauses) = pauses {
            pauses.end();
        }
        // The latest revision is known only if no write has come meanwhile.
        let revision = revision.or(Some(answer.revision).filter(|it| *it == status.revision))?;
        let basis = (status.version.clone(), revision, answer.compact_revision);
        hashes.push(MemberHash { member: status.member, hash: answer.hash, basis });
    }
    Some(hashes)
}

/// `None` if the hashes cannot be compared.
fn judge(hashes: &[MemberHash], electorate: &Electorate) -> Option<HashVerdict> {
    let first = hashes.first().filter(|first| hashes.iter().all(|it| it.basis == first.basis))?;
    if hashes.iter().all(|it| it.hash == first.hash) {
        return (hashes.len() == electorate.voters).then(HashVerdict::default);
    }
    let elders = || hashes.iter().filter(|it| !electorate.newcomers.contains(&it.member));
    let right = hashes.iter().map(|it| it.hash).find(|hash| {
        hashes.iter().filter(|it| it.hash == *hash).count() >= quorum(electorate.voters)
            && elders().filter(|it| it.hash == *hash).count() >= quorum(elders().count())
    });
    let wrong = hashes.iter().filter(|it| right.is_some_and(|hash| it.hash != hash));
    Some(HashVerdict {
        corrupt: wrong.map(|it| it.member).collect(),
        is_undecided: right.is_none(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_differs_only_from_a_quorum_with_the_same_version_and_revisions() {
        let hash = |id, hash, (version, revision, compacted): (&str, _, _)| MemberHash {
            member: MemberId(id),
            hash,
            basis: (version.to_owned(), revision, compacted),
        };
        let same = ("3.6.8", 9, 4);
        let verdict = |second, third, basis, voters, newcomer| {
            let electorate = Electorate { voters, newcomers: [MemberId(newcomer)].into() };
            judge(&[hash(1, 7, same), hash(2, second, same), hash(3, third, basis)], &electorate)
        };
        let corrupt =
            |id| Some(HashVerdict { corrupt: [MemberId(id)].into(), is_undecided: false });
        let undecided = Some(HashVerdict { is_undecided: true, ..HashVerdict::default() });
        assert_eq!(verdict(7, 7, same, 3, 0), Some(HashVerdict::default()));
        assert_eq!(verdict(7, 8, same, 3, 3), corrupt(3));
        assert_eq!(verdict(8, 8, same, 3, 0), corrupt(1));
        assert_eq!(verdict(8, 8, same, 3, 3), undecided, "the third may be a copy of the second");
        assert_eq!(verdict(8, 9, same, 3, 0), undecided);
        assert_eq!(verdict(7, 8, same, 5, 0), undecided);
        for other in [("3.6.9", 9, 4), ("3.6.8", 10, 4), ("3.6.8", 9, 5)] {
            assert_eq!(verdict(7, 8, other, 3, 0), None);
        }
    }
}
