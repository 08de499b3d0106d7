//! The shim that makes a loss of power possible.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use tempfile::TempPath;

use crate::built::preload_library;

/// What each sync takes at least, so that there is always something that is not durable yet.
pub const SYNC_MICROS: &str = "1500";

/// A node's disk whose power can fail. It has to live as long as processes are started with its shim.
#[derive(Clone, Debug)]
pub struct Power {
    shim: Arc<TempPath>,
    is_deaf: bool,
}

impl Power {
    pub fn new() -> Power {
        Power { shim: preload_library("disks/shim"), is_deaf: false }
    }

    /// The library, for whoever sets its variables by himself; `shim.c` tells them.
    pub fn shim(&self) -> &Path {
        &self.shim
    }

    /// A disk that says it has synced, and has not.
    pub fn deaf(self) -> Power {
        Power { is_deaf: true, ..self }
    }

    /// Has a node that is about to be started keep its journal.
    pub fn on(&self, command: &mut Command, home: &Path, undo: &Path) {
        assert!(!undo.join("journal-0000").exists(), "what its last life left was not decided on");
        command
            .env("LD_PRELOAD", self.shim())
            .env("PL_DIR", home)
            .env("PL_UNDO", undo)
            .env("PL_SYNC_MICROS", SYNC_MICROS);
        if self.is_deaf {
            command.env("PL_DEAF", "1");
        }
    }
}
