//! Walks a cluster of etcd 3.4 through bad upgrades, mixed with other faults (safety 42, 43, 49).

use std::collections::HashSet;

use quorate_cluster::rollout::{Canary, ObservedRollout, Program, RolloutRecord, Setup, TestWrite};
use quorate_cluster::{EtcdVersion, ExitKind, Observed, Timestamp};
use quorate_plan::{Step, StopReason, judge_rollout, next_step};

use super::acts::Plan;
use super::world::{Blind, Data, Kind, Mode, Proc, Who, World, index};

const NODES: usize = 3;
const CLUSTER_VERSION: EtcdVersion = EtcdVersion(3, 4);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Binary {
    Original,
    Good,
    /// Ends as if its data were damaged.
    Panics,
    /// Starts, and never answers.
    Hangs,
    /// Would make the other members panic if it ever ran.
    SkipsVersions,
}

impl Binary {
    fn refusal(self) -> Option<String> {
        let minor = match self {
            Binary::Original => 4,
            Binary::Good | Binary::Panics | Binary::Hangs => 5,
            Binary::SkipsVersions => 7,
        };
        CLUSTER_VERSION.check_admits(EtcdVersion(3, minor)).err()
    }
}

/// Which safeguards are in force.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Rules {
    /// Only a starting node checks its version, as on Kubernetes.
    OfPods,
    /// The version is also checked before a member is stopped.
    OfHosts,
    WithoutAdmission,
    WithoutTrials,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Binaries {
    installed: Binary,
    started: Binary,
    served: Binary,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    world: World,
    binaries: [Binaries; NODES],
    rules: Rules,
}

impl State {
    fn observe(&self) -> Observed {
        let mut seen = self.world.observe(Blind::Not);
        for (name, node) in &mut seen.nodes {
            let it = self.binaries[index(name)];
            node.outdated = it.installed != it.started;
            node.on_trial = it.started != it.served && self.rules != Rules::WithoutTrials;
            let is_checked = self.rules == Rules::OfHosts && node.health.has_leader();
            node.engine_refusal = it.installed.refusal().filter(|_| is_checked);
        }
        seen
    }

    fn plan(&self) -> Plan {
        Plan::of(&next_step(&self.world.wanted(), &self.observe()))
    }

    fn turn(&self) -> Option<State> {
        self.turn_with(self.plan())
    }

    fn turn_with(&self, plan: Plan) -> Option<State> {
        let mut next = *self;
        next.world.latch();
        for (node, it) in self.world.nodes().iter().zip(&mut next.binaries) {
            if self.world.has_quorum() && self.world.lives(node) {
                it.served = it.started;
            }
        }
        if let Plan::Act(act) = plan
            && let Some(world) = next.world.execute(&act, false)
        {
            super::check(&self.world, &world, &act);
            next.world = world;
            for i in (0..NODES).filter(|i| act.parts[*i].is_some()) {
                self.check_step(act.kind, i);
                if act.kind == Kind::Start {
                    next.binaries[i].started = self.binaries[i].installed;
                }
            }
        }
        (next != *self).then_some(next)
    }

    fn check_step(&self, kind: Kind, i: usize) {
        let State { world, binaries, rules } = self;
        let node = &world.nodes[i];
        let is_intact_voter = node.entry.is_some_and(|it| it.voter)
            && matches!(node.data, Data::Of { who: Who::Current, .. })
            && !node.gone;
        assert!(
            kind != Kind::Remove || !is_intact_voter || node.requested,
            "safety 43: n{i} is removed with intact data\n{world}\n{binaries:?}"
        );
        let is_refused = *rules == Rules::OfHosts && binaries[i].installed == Binary::SkipsVersions;
        assert!(
            !matches!(kind, Kind::Stop | Kind::Remove) || !is_refused || !world.answers(node),
            "safety 42: n{i} is stopped, and cannot start again\n{world}\n{binaries:?}"
        );
    }

    /// What the nodes do next by themselves. An engine that starts behaves as its binary does.
    fn events(&self) -> Vec<State> {
        let runs = |world: &World, i: usize| matches!(world.nodes[i].proc, Proc::Running { .. });
        let with_binary = |after: World| {
            let starts = (0..NODES).find(|i| runs(&after, *i) && !runs(&self.world, *i));
            let Some(i) = starts else { return after };
            let (binary, mut world) = (self.binaries[i].started, self.world);
            if binary.refusal().is_some() && self.rules != Rules::WithoutAdmission {
                world.end(i, Some((ExitKind::BadConfig, Some(Who::Current))));
                return world;
            }
            world.nodes[i] = after.nodes[i];
            match binary {
                Binary::Original | Binary::Good => return after,
                Binary::Panics => world.end(i, Some((ExitKind::DataDamaged, world.nodes[i].stamp))),
                Binary::Hangs => {
                    world.nodes[i].proc = Proc::Running { mode: Mode::Frozen, supervised: true };
                }
                Binary::SkipsVersions => panic!("safety 42: n{i} runs etcd 3.7\n{world}"),
            }
            world.settle();
            world
        };
        self.world.events(true).into_iter().map(|it| self.with(with_binary(it))).collect()
    }

    fn with(&self, world: World) -> State {
        State { world, ..*self }
    }

    fn later(&self) -> Option<State> {
        self.world.time_passes().map(|it| self.with(it))
    }

    fn with_installed(mut self, nodes: std::ops::Range<usize>, binary: Binary) -> State {
        self.binaries[nodes].iter_mut().for_each(|it| it.installed = binary);
        self
    }

    /// A binary is installed on one node or on all, a node is killed or loses its data, or a person
    /// asks for a replacement.
    fn faults(&self) -> Vec<State> {
        let mut next = Vec::new();
        for binary in [Binary::Good, Binary::Panics, Binary::Hangs, Binary::SkipsVersions] {
            next.push(self.with_installed(0..NODES, binary));
            next.extend((0..NODES).map(|i| self.with_installed(i..i + 1, binary)));
        }
        for i in 0..NODES {
            let (mut killed, mut requested) = (self.world, self.world);
            killed.end(i, None);
            killed.settle();
            let mut wiped = killed;
            wiped.nodes[i].data = Data::Empty;
            requested.nodes[i].requested = requested.nodes[i].entry.is_some();
            next.extend([killed, wiped, requested].map(|it| self.with(it)));
        }
        next
    }

    /// Runs without further faults until nothing changes any more.
    fn at_rest(mut self) -> State {
        for _ in 0..200 {
            let next = self.events().pop().or_else(|| self.turn()).or_else(|| self.later());
            let Some(next) = next else { return self };
            self = next;
        }
        panic!("goes in a circle\n{}\n{:?}", self.world, self.binaries);
    }

    /// Taking the change back is all that a person has to do, unless engines hang without a quorum:
    /// those are never stopped, and the status asks for it.
    fn check_way_back(&self) {
        let end = self.with_installed(0..NODES, Binary::Original).at_rest();
        let hangs = end.binaries.iter().any(|it| it.started == Binary::Hangs);
        let plan = end.plan();
        assert!(
            plan == Plan::Done
                || hangs && plan == Plan::Blocked("QuorumLost")
                || !self.world.is_recoverable(),
            "{plan:?} after the change is taken back\n{}\n{:?}\nends as {}",
            self.world,
            self.binaries,
            end.world
        );
    }

    /// The same state with its nodes in a normal order.
    fn canonical(mut self) -> State {
        let mut pairs: [_; NODES] =
            std::array::from_fn(|i| (self.world.nodes[i], self.binaries[i]));
        pairs.sort_unstable();
        for (i, pair) in pairs.into_iter().enumerate() {
            (self.world.nodes[i], self.binaries[i]) = pair;
        }
        self
    }
}

fn founded(rules: Rules) -> State {
    let original = Binary::Original;
    let binaries = [Binaries { installed: original, started: original, served: original }; NODES];
    let founded = State { world: World::new(NODES, 0), binaries, rules }.at_rest();
    assert_eq!(founded.plan(), Plan::Done);
    founded
}

fn walk(rules: Rules) {
    let (mut known, mut layer) = (HashSet::new(), vec![founded(rules)]);
    for _ in 0..super::faults(2) {
        let mut open: Vec<_> = layer.drain(..).flat_map(|it| it.faults()).collect();
        while let Some(state) = open.pop().map(State::canonical) {
            if known.insert(state) {
                open.extend(state.events().into_iter().chain(state.turn()).chain(state.later()));
                state.check_way_back();
                layer.push(state);
            }
        }
    }
    println!("{} states with changed binaries", known.len());
}

#[test]
fn a_bad_upgrade_costs_no_member_and_can_be_taken_back() {
    walk(Rules::OfPods);
    walk(Rules::OfHosts);
}

#[test]
#[should_panic(expected = "safety 42")]
fn without_the_check_of_versions_an_engine_that_skips_one_runs() {
    walk(Rules::WithoutAdmission);
}

#[test]
#[should_panic(expected = "safety 43")]
fn without_trials_a_bad_binary_costs_a_member() {
    walk(Rules::WithoutTrials);
}

/// An upgrade of all nodes from the original binary, with the recorded verdict on it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Rollout {
    state: State,
    target: Binary,
    record: RolloutRecord,
    kills_left: usize,
}

fn setup_of(binary: Binary) -> Setup {
    Setup { programs: [format!("{binary:?}")].into(), ..Setup::default() }
}

impl Rollout {
    /// With `is_late`, each canary has been in its present state for a long time.
    fn observe(&self, is_late: bool) -> Observed {
        let mut seen = self.state.observe();
        let (record, target) = (self.record.clone(), setup_of(self.target));
        let is_open = record.failed.is_none() && record.proven.as_ref() != Some(&target);
        seen.rollout =
            ObservedRollout { record, target, is_complete: true, ..ObservedRollout::default() };
        for (name, node) in seen.nodes.iter().filter(|_| is_open) {
            seen.rollout.affected.insert(name.clone());
            let since = if is_late { Timestamp(0) } else { seen.now };
            let served_at = node.health.has_leader().then_some(seen.now);
            let program = Program {
                id: format!("{:?}", self.target),
                is_reversible: true,
                ..Program::default()
            };
            let canary = Canary {
                since,
                served_at,
                serving_since: served_at.map(|_| since),
                program,
                test_write: TestWrite::Passed,
                ..Canary::default()
            };
            seen.rollout.canaries.extend((!node.outdated).then(|| (name.clone(), canary)));
        }
        seen
    }

    fn turn(&self, is_late: bool) -> Rollout {
        let (seen, wanted) = (self.observe(is_late), self.state.world.wanted());
        let step = next_step(&wanted, &seen);
        if let Step::Stop { node, why: StopReason::Restart, .. } = &step {
            let is_second =
                seen.nodes[node].health.has_leader() && !seen.rollout.canaries.is_empty();
            assert!(
                !is_second,
                "safety 49: {node} follows a canary that has not passed\n{}",
                self.state.world
            );
        }
        let mut state = self.state.turn_with(Plan::of(&step)).unwrap_or(self.state);
        let record = judge_rollout(&wanted, &seen).unwrap_or_else(|| self.record.clone());
        if record.fallback(&seen.rollout.target, None).is_some() {
            state = state.with_installed(0..NODES, Binary::Original);
        }
        Rollout { state, record, ..*self }
    }

    fn with(&self, state: State) -> Rollout {
        Rollout { state, ..self.clone() }
    }

    /// A node that has the new binary is killed. Another one would become a second canary.
    fn kills(&self) -> impl Iterator<Item = Rollout> {
        let upgraded = (0..NODES)
            .filter(|i| self.kills_left > 0 && self.state.binaries[*i].started == self.target);
        upgraded.map(|i| {
            let mut next = Rollout { kills_left: self.kills_left - 1, ..self.clone() };
            next.state.world.end(i, None);
            next.state.world.settle();
            next
        })
    }

    fn at_rest(mut self) -> Rollout {
        for _ in 0..200 {
            let event = self.state.events().pop().map(|it| self.with(it));
            let next = event.or_else(|| Some(self.turn(true)).filter(|it| *it != self));
            let Some(next) = next.or_else(|| Some(self.with(self.state.later()?))) else {
                return self;
            };
            self = next;
        }
        panic!("goes in a circle\n{}\n{:?}", self.state.world, self.record);
    }
}

#[test]
fn a_bad_upgrade_reaches_only_its_canary_and_goes_back_by_itself() {
    for target in [Binary::Good, Binary::Panics, Binary::Hangs, Binary::SkipsVersions] {
        let record =
            RolloutRecord { proven: Some(setup_of(Binary::Original)), ..RolloutRecord::default() };
        let state = founded(Rules::OfPods).with_installed(0..NODES, target);
        let (mut known, mut open) =
            (HashSet::new(), vec![Rollout { state, target, record, kills_left: 2 }]);
        while let Some(it) = open.pop() {
            if !known.insert(it.clone()) {
                continue;
            }
            assert!(target == Binary::Good || it.state.world.has_quorum(), "{}", it.state.world);
            let end = it.clone().at_rest().state;
            let expected = if target == Binary::Good { target } else { Binary::Original };
            assert_eq!(
                (end.binaries.map(|it| it.served), end.plan()),
                ([expected; NODES], Plan::Done),
                "{}",
                end.world
            );
            open.extend(
                it.state.events().into_iter().map(|state| it.with(state)).chain(it.kills()),
            );
            open.push(it.turn(false));
            // A start that outlasts the delays is a failed canary too, so time passes only between starts.
            if it.state.events().is_empty() && it.turn(false) == it {
                open.extend(
                    it.state.later().map(|state| it.with(state)).into_iter().chain([it.turn(true)]),
                );
            }
        }
    }
}
