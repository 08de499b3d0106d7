//! How agents whose files have no `upkeepAddress` choose the one that does the upkeep (safety 58).
//!
//! They cannot use a lease, which `NOSPACE` refuses. And an agent that does not answer may only be behind a
//! firewall, so silence gives nobody the upkeep. Instead, each agent has a vote on its page, and the one
//! with the votes of most voters' hosts does the upkeep. Two majorities would have a vote in common.
//!
//! Each votes for the lowest address at which an agent answers. If it hears of an agent whose file names an
//! address, it votes for that address.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::{MemberList, Role, Timestamp, quorum};
use quorate_io::clock::Clock;
use serde::{Deserialize, Serialize};

use super::agents::{CarePage, OtherAgents, ThisHost, host_of_member};

/// How long a vote is withheld after a change or a start. Whoever has counted the former vote has begun
/// its step by then, and others wait for a member that is being defragmented.
const WITHHOLD_MS: u64 = 10_000;
/// How long a silent agent stays a candidate, so that one late page does not interrupt the upkeep.
const PATIENCE_MS: u64 = 6_000;

/// Whether the `upkeepAddress` on the page of an electing agent counts as its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Ballot {
    Withheld,
    Cast,
}

/// One agent's part in the election.
#[derive(Clone, Debug, Default)]
pub(super) struct Election {
    /// When each candidate was last heard of. The first one gets the vote.
    candidates: BTreeMap<Candidate, Timestamp>,
    /// The address on this agent's page, which is empty while it has no candidate.
    published: String,
    /// `None` before its first page, and in a command.
    published_at: Option<Timestamp>,
}

/// An address, in the order of preference.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Candidate {
    /// The file of some agent names it.
    Named(String),
    /// An electing agent answers there.
    Answering(String),
}

/// The pages of one round, by their hosts. That of this host is among them.
struct Poll<'a> {
    pages: &'a BTreeMap<String, CarePage>,
    /// The hosts of the members that are no learners.
    voters: BTreeSet<String>,
}

impl OtherAgents {
    /// The pages of the other agents. If the agents elect, this also tells `this_host` whether it does the
    /// upkeep. Only an agent counts the votes, and a command believes the page of its host.
    pub(super) async fn consult(
        &mut self,
        list: Option<&MemberList>,
        this_host: &mut ThisHost,
        is_agent: bool,
    ) -> BTreeMap<String, CarePage> {
        if !self.upkeep_address.is_empty() {
            return self.read_pages(list, this_host).await;
        }

        // This host's vote is read like the others, so it counts only if its port is open.
        let mut pages = self.read_pages(list, &ThisHost::default()).await;
        let members = list.iter().flat_map(|list| &list.members);
        let voters = members.filter(|member| member.role == Role::Voter);
        let poll = Poll { pages: &pages, voters: voters.filter_map(host_of_member).collect() };
        self.election.hear(&poll, Clock.steady_now());

        this_host.does_upkeep = this_host.addresses.iter().any(|own| {
            if is_agent {
                poll.is_won_by(own)
            } else {
                pages.get(own).is_some_and(|page| page.ballot.is_some() && page.does_upkeep)
            }
        });

        // A page without a ballot is that of another agent on this host, which has got the port first.
        pages.retain(|host, page| !this_host.addresses.contains(host) || page.ballot.is_none());
        pages
    }

    /// Adds this agent's vote to the page that it is about to publish, if the agents elect.
    pub(super) fn add_vote(&mut self, page: &mut CarePage) {
        if self.upkeep_address.is_empty() {
            self.election.add_vote(page, Clock.steady_now());
        }
    }
}

impl Poll<'_> {
    fn is_won_by(&self, own: &str) -> bool {
        let is_claimed_by_other = self
            .pages
            .iter()
            .any(|(host, page)| page.does_upkeep && (host != own || page.ballot.is_none()));

        let of_voters = self.voters.iter().filter_map(|host| self.pages.get(host));
        let counted = of_voters.filter(|page| page.ballot != Some(Ballot::Withheld));
        let votes = counted.filter(|page| page.upkeep_address == own).count();

        !is_claimed_by_other && votes >= quorum(self.voters.len())
    }
}

impl Election {
    /// Whether this agent has changed its vote so recently that there can be no result yet.
    pub(super) fn is_under_way(&self) -> bool {
        self.has_changed_within(WITHHOLD_MS + PATIENCE_MS, Clock.steady_now())
    }

    fn has_changed_within(&self, duration_ms: u64, now: Timestamp) -> bool {
        self.published_at.is_some_and(|at| now.since(at) < duration_ms)
    }

    fn hear(&mut self, poll: &Poll<'_>, now: Timestamp) {
        for (host, page) in poll.pages {
            if page.ballot.is_none() {
                self.candidates.insert(Candidate::Named(page.upkeep_address.clone()), now);
            } else if poll.voters.contains(host) {
                self.candidates.insert(Candidate::Answering(host.clone()), now);
            }
        }
        self.candidates.retain(|_, heard_at| now.since(*heard_at) < PATIENCE_MS);
    }

    fn add_vote(&mut self, page: &mut CarePage, now: Timestamp) {
        let choice = match self.candidates.keys().next() {
            Some(Candidate::Named(address) | Candidate::Answering(address)) => address.as_str(),
            None => "",
        };
        if choice != self.published || self.published_at.is_none() {
            choice.clone_into(&mut self.published);
            self.published_at = Some(now);
        }

        let is_cast = !choice.is_empty() && !self.has_changed_within(WITHHOLD_MS, now);
        page.ballot = Some(if is_cast { Ballot::Cast } else { Ballot::Withheld });
        page.upkeep_address.clone_from(&self.published);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: [&str; 3] = ["a", "b", "c"];
    const TURN_MS: u64 = 2_000;

    /// Three hosts, whose agents take turns on a clock of their own.
    #[derive(Clone, Default)]
    struct Hosts {
        agents: BTreeMap<&'static str, Election>,
        pages: BTreeMap<String, CarePage>,
        /// Two letters for each agent that cannot read the page of another.
        blocked: BTreeSet<String>,
        now: Timestamp,
    }

    impl Hosts {
        fn with_agents(hosts: &[&'static str]) -> Hosts {
            let agents = hosts.iter().map(|host| (*host, Election::default())).collect();
            Hosts { agents, ..Hosts::default() }
        }

        fn stop(&mut self, host: &str) {
            self.agents.remove(host);
            self.pages.remove(host);
        }

        /// Who does the upkeep after this time. It fails if two ever do.
        fn run(&mut self, seconds: u64) -> Option<String> {
            for _ in 0..seconds * 1000 / TURN_MS {
                self.now = Timestamp(self.now.0 + TURN_MS);
                let running: Vec<_> = self.agents.keys().copied().collect();
                for host in running {
                    self.take_turn(host);
                    assert!(self.pages.values().filter(|page| page.does_upkeep).count() <= 1);
                }
            }
            self.pages.iter().find(|(_, page)| page.does_upkeep).map(|(host, _)| host.clone())
        }

        fn take_turn(&mut self, own: &str) {
            let mut pages = self.pages.clone();
            pages.retain(|host, _| !self.blocked.contains(&format!("{own}{host}")));
            let poll = Poll { pages: &pages, voters: HOSTS.map(str::to_owned).into() };
            let election = self.agents.get_mut(own).unwrap();
            election.hear(&poll, self.now);

            let mut page = CarePage { does_upkeep: poll.is_won_by(own), ..CarePage::default() };
            election.add_vote(&mut page, self.now);
            self.pages.insert(own.to_owned(), page);
        }
    }

    #[test]
    fn most_hosts_elect_the_lowest_address_and_a_single_one_elects_nobody() {
        assert_eq!(Hosts::with_agents(&HOSTS).run(10), None);
        assert_eq!(Hosts::with_agents(&HOSTS).run(16).unwrap(), "a");
        assert_eq!(Hosts::with_agents(&["b", "c"]).run(16).unwrap(), "b");
        assert_eq!(Hosts::with_agents(&["a"]).run(60), None);
    }

    #[test]
    fn the_upkeep_moves_in_a_rolling_update_and_stays_after_a_late_page() {
        let mut hosts = Hosts::with_agents(&HOSTS);
        hosts.run(16);
        hosts.blocked = ["ba".to_owned(), "ca".to_owned()].into();
        assert_eq!(hosts.run(4).unwrap(), "a");
        hosts.blocked.clear();

        for host in HOSTS {
            hosts.stop(host);
            assert_eq!(hosts.run(24).unwrap(), if host == "a" { "b" } else { "a" });
            hosts.agents.insert(host, Election::default());
            assert_eq!(hosts.run(20).unwrap(), "a");
        }
    }

    #[test]
    fn no_change_of_the_firewalls_gives_two_agents_the_upkeep() {
        let links = ["ab", "ac", "ba", "bc", "ca", "cb"];
        let blocked_by = |bits: usize| {
            let chosen = links.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1);
            chosen.map(|(_, link)| (*link).to_owned()).collect()
        };

        for before in 0..64 {
            let mut settled = Hosts { blocked: blocked_by(before), ..Hosts::with_agents(&HOSTS) };
            settled.run(16);

            for after in 0..64 {
                let mut hosts = Hosts { blocked: blocked_by(after), ..settled.clone() };
                let holder = hosts.run(22);
                assert!(after != 0 || holder.unwrap() == "a");
            }
        }
    }

    #[test]
    fn the_address_in_the_file_of_another_agent_is_followed() {
        let mut hosts = Hosts::with_agents(&["a", "b"]);
        assert_eq!(hosts.run(16).unwrap(), "a");

        // Such an agent waits while it sees another claim.
        let with_address_in_file = r#"{"doesUpkeep": false, "upkeepAddress": "b"}"#;
        hosts.pages.insert("c".to_owned(), serde_json::from_str(with_address_in_file).unwrap());
        assert_eq!(hosts.run(16).unwrap(), "b");

        hosts.pages.get_mut("c").unwrap().upkeep_address = "c".to_owned();
        assert_eq!(hosts.run(60), None);
    }
}
