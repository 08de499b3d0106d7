//! Makes the new database file of an upstream etcd durable (safety 47).
//!
//! A defragmentation renames its copy over the file. Before 3.5.37, 3.6.18 and 3.7.5, etcd does not sync
//! the directory afterwards (`defrag` in its `backend.go`). A power loss can then bring back the former
//! file, which lacks all later writes, while the log no longer has them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_home::data::ETCD_DATABASE;

/// Until etcd's next raft snapshot, which is thousands of entries away, its log makes up for the former file.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Syncs the directory whenever the database in this data directory is another file, whoever has asked
/// for the defragmentation. This never returns.
pub async fn keep_durable(data_dir: PathBuf) {
    let mut synced_inode = None;
    let mut has_warned = false;
    loop {
        // A disk that hangs must not hold up the caller's other work.
        let database = data_dir.join(ETCD_DATABASE);
        let synced = tokio::task::spawn_blocking(move || sync_unless_same(&database, synced_inode));

        match synced.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(inode) => {
                if synced_inode.replace(inode).is_some_and(|former| former != inode) {
                    tracing::info!("etcd has replaced its database, and the new file is synced");
                }
                has_warned = false;
            }
            Err(error) if has_warned || error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(%error, "cannot sync the directory of etcd's database");
                has_warned = true;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the inode whose name is durable now.
fn sync_unless_same(database: &Path, synced_inode: Option<u64>) -> io::Result<u64> {
    let inode = fs::metadata(database)?.ino();
    if let Some(dir) = database.parent().filter(|_| synced_inode != Some(inode)) {
        File::open(dir)?.sync_all()?;
    }
    Ok(inode)
}
