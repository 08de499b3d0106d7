//! Why no report can be made.

use std::io;
use std::path::PathBuf;

use quorate_client::ClientError;
use quorate_cluster::with_root_cause;
use quorate_engine::snapshot_file::FileError;

/// Each message is complete, with its cause and with what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TopError {
    #[error("{0}; this needs the role root, so give its --user, or its --cert and --key")]
    Unauthorized(ClientError),
    #[error("no member answers: {}", .0.join("; "))]
    NoMember(Vec<String>),
    #[error("{0} and {1} are of different clusters; name only one")]
    DifferentClusters(String, String),
    #[error(
        "the snapshot needs {} MiB in {}, and {} MiB are free; name another directory with \
         --scratch-dir",
        .needed_bytes.div_ceil(1 << 20),
        .dir.display(),
        .free_bytes >> 20
    )]
    NoRoom { dir: PathBuf, needed_bytes: u64, free_bytes: u64 },
    #[error("cannot write to {}: {}; name another directory with --scratch-dir", .0.display(), .1.kind())]
    Scratch(PathBuf, io::Error),
    #[error("cannot download a snapshot: {}; try again, or name another member with --endpoints", with_root_cause(.0))]
    Download(ClientError),
    #[error("the download took longer than --command-timeout; raise it")]
    DownloadTooSlow,
    #[error(
        "cannot use the snapshot of {0}: {1}; try again, or name another member with --endpoints"
    )]
    BadSnapshot(String, FileError),
}
