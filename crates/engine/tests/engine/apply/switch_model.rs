//! Walks through all orders of events in a planned switch. The phases are the engine's own, and the leader's steps
//! are those of `crates/node/src/standby/switch.rs`.
//!
//! A leader can fail between any two steps. Its calls to the source can be lost, or arrive after those of its
//! successors. A direct client writes whenever the source lets it.

use std::collections::{BTreeSet, HashSet};

use quorate_engine::apply::moves::{Drained, MoveState, MoveStep, Pairing, Phase};
use quorate_types::Fence;

const MAX_WRITES: u8 = 2;

/// A rule that is left out, to show that the walk needs it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    LiftsBeforeAbort,
    IgnoresOtherAlarms,
    SkipsLastChanges,
    LiftsOnlyOnce,
}

/// What the leader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Request,
    Relay,
    Fence,
    Revision(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Raise(Fence),
    Lift(Fence),
    /// A proposal can be committed after its leader has given up.
    Promote(Fence),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Standby {
    state: MoveState,
    stage: Stage,
    revision: u8,
    relays: bool,
    max_attempts: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    revision: u8,
    alarms: BTreeSet<Fence>,
    under_way: BTreeSet<Message>,
    standbys: Vec<Standby>,
}

impl Standby {
    fn commit(&mut self, step: &MoveStep) -> bool {
        self.state.after(step, [1].into_iter()).map(|next| self.state = next).is_some()
    }
}

impl World {
    fn deliver(&mut self, message: Message) {
        self.under_way.remove(&message);
        match message {
            Message::Raise(it) => self.alarms.insert(it),
            Message::Lift(it) => self.alarms.remove(&it),
            Message::Promote(it) => {
                self.standbys[it.standby as usize].commit(&MoveStep::Promote(it.attempt))
            }
        };
    }

    fn take_leader_step(&mut self, at: usize, flaw: Option<Flaw>) {
        let it = &mut self.standbys[at];
        let (fence, attempt) = (it.state.fence(), it.state.attempt);
        match (it.stage, it.state.phase()) {
            (Stage::Request, Phase::Switching) => {
                let lifts_first = flaw == Some(Flaw::LiftsBeforeAbort)
                    && self.under_way.insert(Message::Lift(fence));
                if !lifts_first {
                    it.commit(&MoveStep::Abort(attempt));
                }
            }
            (Stage::Request, Phase::Following) if flaw == Some(Flaw::LiftsOnlyOnce) => {}
            (Stage::Request, _) => {
                match self.alarms.iter().find(|fence| it.state.may_lift(**fence)) {
                    Some(fence) => _ = self.under_way.insert(Message::Lift(*fence)),
                    None => _ = it.commit(&MoveStep::Resume(attempt)),
                }
            }
            (Stage::Relay, _) if !it.state.drained.is_empty() => {
                self.under_way.insert(Message::Raise(fence));
                it.stage = Stage::Fence;
            }
            (Stage::Fence, _) if self.alarms.contains(&fence) => {
                it.stage = Stage::Revision(self.revision);
            }
            (Stage::Revision(last), _)
                if it.revision == last || flaw == Some(Flaw::SkipsLastChanges) =>
            {
                if self.alarms == BTreeSet::from([fence]) || flaw == Some(Flaw::IgnoresOtherAlarms)
                {
                    self.under_way.insert(Message::Promote(fence));
                }
                it.stage = Stage::Request;
            }
            _ => {}
        }
    }

    fn successors(&self, flaw: Option<Flaw>) -> Vec<World> {
        let mut all = Vec::new();
        let mut add = |event: &dyn Fn(&mut World)| {
            let mut next = self.clone();
            event(&mut next);
            all.push(next);
        };
        add(&|it| it.revision += u8::from(it.alarms.is_empty() && it.revision < MAX_WRITES));
        for message in &self.under_way {
            add(&|it| it.deliver(*message));
            add(&|it| _ = it.under_way.remove(message));
        }
        for (at, Standby { state, max_attempts, .. }) in self.standbys.iter().enumerate() {
            add(&|it| it.take_leader_step(at, flaw));
            add(&|it| it.standbys[at].stage = Stage::Request);
            if state.is_standby() {
                add(&|it| it.standbys[at].revision = it.revision);
                add(&|it| {
                    it.standbys[at].relays = state.phase() != Phase::Switching;
                    it.standbys[at]
                        .commit(&MoveStep::Drained(Drained { attempt: state.attempt, member: 1 }));
                });
            }
            add(&|it| {
                if state.attempt < *max_attempts
                    && it.standbys[at].commit(&MoveStep::Switch(state.attempt + 1))
                {
                    it.standbys[at].stage = Stage::Relay;
                }
            });
        }
        all
    }

    fn promoted(&self) -> impl Iterator<Item = &Standby> {
        self.standbys.iter().filter(|it| it.state.refusal().is_none())
    }

    fn writers(&self) -> usize {
        self.promoted().count() + usize::from(self.alarms.is_empty())
    }

    /// Whether some cluster accepts writes once the faults have ended.
    fn recovers(mut self, flaw: Option<Flaw>) -> bool {
        for _ in 0..6 {
            for at in 0..self.standbys.len() {
                self.standbys[at].stage = Stage::Request;
                self.take_leader_step(at, flaw.filter(|it| *it == Flaw::LiftsOnlyOnce));
            }
            self.under_way.clone().into_iter().for_each(|it| self.deliver(it));
        }
        self.writers() > 0
    }
}

/// Returns the number of worlds with a promoted standby, or the first violation.
fn walk(attempts: &[u32], flaw: Option<Flaw>) -> Result<usize, &'static str> {
    let standbys = (0..).zip(attempts).map(|(standby, &max_attempts)| {
        let state = MoveState::default()
            .after(&MoveStep::Begin(Pairing { source: 1, standby }), [].into_iter());
        Standby {
            state: state.unwrap(),
            stage: Stage::Request,
            revision: 0,
            relays: true,
            max_attempts,
        }
    });
    let (mut open, mut seen) =
        (vec![World { standbys: standbys.collect(), ..World::default() }], HashSet::new());
    while let Some(world) = open.pop() {
        if world.writers() > 1 {
            return Err("two writers");
        } else if world.promoted().any(|it| it.revision != world.revision || it.relays) {
            return Err("a write or a client is left behind");
        } else if !world.clone().recovers(flaw) {
            return Err("no writer");
        }
        open.extend(world.successors(flaw).into_iter().filter(|it| seen.insert(it.clone())));
    }
    Ok(seen.iter().filter(|it| it.promoted().count() == 1).count())
}

#[test]
fn two_clusters_never_both_accept_writes_and_one_does_in_the_end() {
    assert!(walk(&[3], None).unwrap() > 0);
    assert!(walk(&[1, 1], None).unwrap() > 0);
}

#[test]
fn each_rule_of_the_switch_is_needed() {
    assert_eq!(walk(&[1], Some(Flaw::LiftsBeforeAbort)), Err("two writers"));
    assert!(walk(&[1, 1], Some(Flaw::IgnoresOtherAlarms)).is_err());
    assert_eq!(walk(&[1], Some(Flaw::SkipsLastChanges)), Err("a write or a client is left behind"));
    assert_eq!(walk(&[1], Some(Flaw::LiftsOnlyOnce)), Err("no writer"));
}
