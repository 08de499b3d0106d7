//! What a node tells of itself: what its disk holds, where its log ends, what it has found in an
//! upstream etcd, and why it has ended.

mod disk;
mod etcd_findings;
mod exit;
mod log;
mod report;
pub mod stored_exit_kind;
mod symptom;

pub use disk::{DataOwner, Disk};
pub use etcd_findings::{AVOIDS_V2_VARIABLES, EtcdFindings, V2Api, Vote};
pub use exit::{Exit, ExitKind};
pub use log::{LogEnd, NodeLog};
pub use report::{NodePhase, NodeReport};
pub use symptom::Symptom;
