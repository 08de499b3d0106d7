//! Finds out what fills a store and who loads it, for `quorate top`. Nothing here writes to a cluster.
//!
//! | Source | Sizes | Writes | Clients |
//! |---|---|---|---|
//! | Quorate's engine (`engine.rs`) | One member sums its index | The same sum | The counters of all members |
//! | An upstream etcd (`etcd.rs`) | One snapshot | A watch | Unknown |
//! | A file (`file.rs`) | Its records | Its history | Unknown |
//!
//! All three use the sums of `quorate_engine::usage`, and give a [`Report`].

mod clients;
mod engine;
mod error;
mod etcd;
mod file;
mod members;
mod report;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use clients::ClientLoad;
pub(crate) use error::TopError;
pub(crate) use file::report_on_file;
pub(crate) use report::{Report, Row, SizeSource, Usage};

use self::engine::EngineSource;
use self::etcd::EtcdSource;
use self::members::Members;

/// What stays the same for all reports on a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) grouping: Grouping,
    /// The directory that holds a snapshot while it is read.
    pub(crate) scratch_dir: PathBuf,
    /// How long a download, or a member's sum of its keys, may take.
    pub(crate) command_timeout: Option<Duration>,
}

/// Which keys are counted, and in which rows.
#[derive(Clone, Debug)]
pub(crate) struct Grouping {
    /// Only keys that begin with this are counted.
    pub(crate) prefix: Vec<u8>,
    /// A row's prefix ends after any of these bytes.
    pub(crate) separators: Vec<u8>,
}

/// How far the work on a snapshot has come.
#[derive(Debug)]
pub(crate) enum Progress {
    /// A snapshot of about this size is going to be requested.
    Announced { member: String, is_leader: bool, bytes: u64 },
    /// One pass over the snapshot, such as `downloading`, has got this far.
    Advanced { activity: &'static str, done_bytes: u64, total_bytes: u64 },
    /// The snapshot has been read.
    Finished,
}

/// Is told the progress, also from other threads.
pub(crate) type OnProgress = Arc<dyn Fn(Progress) + Send + Sync>;

/// A running cluster, on which one report after the other can be made.
pub(crate) struct Session {
    members: Members,
    options: Options,
    source: LiveSource,
}

enum LiveSource {
    Engine(EngineSource),
    Etcd(Box<EtcdSource>),
}

impl Session {
    /// Finds the members. If none of them can sum its own keys, this downloads and reads a snapshot.
    pub(crate) async fn open(
        access: &crate::access::Members,
        options: Options,
        on_progress: OnProgress,
    ) -> Result<Session, TopError> {
        let mut members = Members::find(access).await?;
        let source = match EngineSource::open(&mut members, &options).await? {
            Some(engine) => LiveSource::Engine(engine),
            None => {
                LiveSource::Etcd(Box::new(EtcdSource::open(&members, &options, on_progress).await?))
            }
        };
        Ok(Session { members, options, source })
    }

    /// Measures the rates for `interval`, and reports at most `max_rows` prefixes. After an error, a
    /// later call can succeed.
    pub(crate) async fn report(
        &mut self,
        interval: Duration,
        max_rows: u16,
    ) -> Result<Report, TopError> {
        let (members, grouping) = (&mut self.members, &self.options.grouping);
        match &mut self.source {
            LiveSource::Engine(engine) => {
                engine.report(members, grouping, interval, max_rows).await
            }
            LiveSource::Etcd(etcd) => {
                Ok(etcd.report(members, &grouping.prefix, interval, max_rows).await)
            }
        }
    }
}
