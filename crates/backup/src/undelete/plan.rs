//! What an undelete writes, what it leaves out, and why.

use std::collections::BTreeMap;

use quorate_io::proto::mvccpb::KeyValue;

use crate::{Destination, KeyState, OldKeys, Result};

pub(super) const EXISTS_AGAIN: Reason =
    Reason::new(Severity::Loss, "Left out, because they were created again with another value");
pub(super) const LEASE_ENDED: Reason =
    Reason::new(Severity::Loss, "Left out, because their leases have ended");
pub(super) const TOO_LARGE: Reason =
    Reason::new(Severity::Loss, "Too large; raise the setting max-request-bytes, and repeat this");
const LOCK: Reason =
    Reason::new(Severity::Caution, "Locks and elections, left out, because nobody would end them");

/// How much a note matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing is lost, and nobody needs to know the keys.
    Routine,
    /// Something may need attention.
    Caution,
    /// Something does not return as it was.
    Loss,
}

/// Why keys are noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// How much it matters.
    pub severity: Severity,
    /// The heading of a list of such keys.
    pub text: &'static str,
}

impl Reason {
    pub(super) const fn new(severity: Severity, text: &'static str) -> Reason {
        Reason { severity, text }
    }
}

/// A key that is left out or needs attention.
#[derive(Debug)]
pub struct Note {
    /// The key.
    pub key: Box<[u8]>,
    /// Such as the address that is taken; may be empty. It can quote stored values unescaped.
    pub detail: String,
}

/// What would be written, or what was.
#[derive(Debug, Default)]
pub struct Plan {
    /// The keys to write, in order.
    pub writes: Vec<Box<[u8]>>,
    /// The number of keys that were never deleted, or have returned already.
    pub present: usize,
    /// The noted keys, the most severe reason last.
    pub notes: BTreeMap<Reason, Vec<Note>>,
    /// What the user has to do before the keys can be written.
    pub preparation: Option<&'static str>,
}

impl Plan {
    pub(super) fn for_prefix(keys: &OldKeys, destination: &Destination) -> Result<Plan> {
        let mut plan = Plan::default();
        for state in destination.compare(keys.in_order_of_creation()) {
            let state = state?;
            match &state.current {
                Some(_) if is_present(&state) => plan.present += 1,
                Some(_) => plan.note(EXISTS_AGAIN, &state.old.key),
                None if state.has_lease_ended => plan.note(LEASE_ENDED, &state.old.key),
                None if is_lock(&state.old) => plan.note(LOCK, &state.old.key),
                None => plan.write(&state.old.key),
            }
        }
        Ok(plan)
    }

    /// Whether something does not return as it was.
    pub fn has_losses(&self) -> bool {
        self.notes.keys().any(|it| it.severity == Severity::Loss)
    }

    pub(super) fn write(&mut self, key: &[u8]) {
        self.writes.push(key.into());
    }

    pub(super) fn note(&mut self, reason: Reason, key: &[u8]) {
        self.note_with(reason, key, String::new());
    }

    pub(super) fn note_with(&mut self, reason: Reason, key: &[u8], detail: String) {
        self.notes.entry(reason).or_default().push(Note { key: key.into(), detail });
    }
}

/// etcd's locks and elections name their keys after the lease. A holder that has unlocked keeps its
/// lease, so the key would block everybody else.
fn is_lock(kv: &KeyValue) -> bool {
    kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes())
}

/// Whether a key has returned already, or was never deleted.
pub(super) fn is_present(state: &KeyState) -> bool {
    let created = state.current.as_ref().map(|it| it.create_revision);
    state.is_unchanged() || created == Some(state.old.create_revision)
}
