//! Remembers the exits of nodes that could not write them into their own home directories, because
//! the disk was full or because they failed too early.
//!
//! An exit that the node has written itself takes precedence, unless it is older.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_cluster::{Exit, ExitKind, MemberId, NodeName};
use quorate_io::clock::Clock;
use rustix::process::Signal;
use tokio::process::Child;

/// The last exit of each node, as `quorate up`, its parent process, saw it.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreportedExits(Arc<Mutex<BTreeMap<NodeName, Exit>>>);

impl UnreportedExits {
    /// Records an exit.
    pub(super) fn record(&self, node: &NodeName, exit: Exit) {
        self.lock().insert(node.clone(), exit);
    }

    /// Waits in the background for a node's process to end, and records its exit if the exit code
    /// is one of [`ExitKind`] or if it has crashed. The previous exit of the node is deleted at
    /// once.
    pub(super) fn reap(&self, node: NodeName, mut child: Child, member: Option<MemberId>) {
        self.lock().remove(&node);

        let exits = self.clone();
        tokio::spawn(async move {
            let Ok(status) = child.wait().await else { return };

            let code = status.code().and_then(|code| u8::try_from(code).ok());
            let kind = ExitKind::ALL.into_iter().find(|kind| Some(kind.code()) == code);
            if let Some(kind) = kind {
                let detail = format!("quorate node ended with exit code {}", kind.code());
                exits.record(&node, Exit { kind, member, at: Clock.now(), detail });
            }

            // SIGKILL and SIGTERM are left out, because `quorate up` and people stop nodes with
            // them.
            let is_crash =
                |signal: &i32| ![Signal::KILL, Signal::TERM].map(Signal::as_raw).contains(signal);
            if let Some(signal) = status.signal().filter(is_crash) {
                let kind = ExitKind::Killed;
                let detail = format!("quorate node was ended by signal {signal}");
                exits.record(&node, Exit { kind, member, at: Clock.now(), detail });
            }
        });
    }

    /// The last exit of a node, if one was recorded since its last start.
    pub(crate) fn get(&self, node: &NodeName) -> Option<Exit> {
        self.lock().get(node).cloned()
    }

    /// The last exits of all nodes.
    pub(super) fn all(&self) -> BTreeMap<NodeName, Exit> {
        self.lock().clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeName, Exit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
