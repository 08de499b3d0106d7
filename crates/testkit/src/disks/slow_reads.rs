//! Disks from which a node reads at most 20 MiB a second, however fast the machine is.
//!
//! Only reads at an offset that go through the C library are slowed, which includes all of the
//! embedded engine's log. An upstream etcd does not use that library.

use std::sync::Arc;

use tempfile::TempPath;

use crate::built::preload_library;

/// Nodes can be started with slow reads until this is dropped.
#[derive(Debug)]
pub struct SlowReads(Arc<TempPath>);

impl SlowReads {
    pub fn new() -> SlowReads {
        SlowReads(preload_library("disks/slow_reads"))
    }

    /// The variable with which `up` has to be started. Its nodes inherit it.
    pub fn env(&self) -> [(&str, &str); 1] {
        [("LD_PRELOAD", self.0.to_str().expect("the path is UTF-8"))]
    }
}
