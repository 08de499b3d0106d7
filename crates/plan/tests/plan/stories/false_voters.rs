//! Members that etcd lists as voters, although raft has them as learners (safety 7).

use quorate_cluster::{LedgerReason, Vote};
use quorate_plan::{MemberCounts, StoreProblem};

use super::paper::{NOW, Paper, ago};

const REMOVAL: &str = "remove 3 of n3 (listed as a voter, but a learner in raft)";

fn with_vote(vote: Vote) -> Paper {
    let mut paper = Paper::well(3);
    paper.node(3).etcd.vote = vote;
    paper.node(2).outdated = true;
    paper
}

#[test]
fn a_false_voter_is_not_counted_and_joins_again_before_any_restart() {
    let mut paper = with_vote(Vote::Missing);
    paper.wanted.remediation.enabled = false;
    assert_eq!(MemberCounts::of(&paper.wanted, &paper.seen).tolerance, 0);
    let trace = paper.trace();
    let position = |words: &str| trace.iter().position(|it| it.starts_with(words)).expect(words);
    assert_eq!(trace[0], REMOVAL);
    assert!(position("promote") < position("stop n2") && position("done") > 0, "{trace:?}");

    let mut weak = paper.clone();
    weak.silent(2, NOW);
    assert!(!weak.says().starts_with("remove"), "{}", weak.says());
    weak.runs(2, 2, quorate_cluster::Role::Voter);
    weak.node(2).etcd.vote = Vote::Missing;
    assert!(weak.says().starts_with("remove 2"), "the only true voter is a quorum");

    for former in [30, 31] {
        paper.gave_up(3, former, ago(60), LedgerReason::LearnerGaveUp);
    }
    assert_eq!(paper.blocked(), "LearnerStuck");
}

#[test]
fn a_vote_that_is_being_checked_is_waited_for_and_a_doubt_is_only_a_warning() {
    assert!(with_vote(Vote::Unconfirmed).says().starts_with("wait for healthy voters"));
    let paper = with_vote(Vote::Doubtful);
    assert_eq!(paper.says(), "stop n2 (to restart it)");
    let warning = StoreProblem::find(&paper.wanted, &paper.seen).expect("a warning");
    assert!(warning.cause().contains("the vote of n3") && !warning.refuses_writes());
}
