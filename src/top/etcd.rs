//! Reports on any etcd. The sizes come from one snapshot, and the writes of each report from a watch.

use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorate_backup::{Reserve, SparingWriter};
use quorate_client::{Client, ClientError, Status, Watch, WatchUpdate};
use quorate_cluster::{scratch_reserve_bytes, with_root_cause};
use quorate_engine::snapshot_file::{Checksum, ChecksumVerifier, FileError};
use quorate_engine::usage::PrefixSums;
use tokio::time::timeout;

use super::file::{Origin, sum_file};
use super::members::{Mark, Members};
use super::{OnProgress, Options, Progress, Report, SizeSource, TopError};

/// How long a member may send nothing. Quorate's engine reads all its data before the first piece.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct EtcdSource {
    sums: PrefixSums,
    /// The revision of the snapshot.
    revision: i64,
    /// The member that has sent it, with its last status.
    position: usize,
    status: Status,
    /// The quota from the metrics, for an etcd before 3.6, whose status lacks it.
    quota_bytes: Option<u64>,
    is_first_report: bool,
}

/// The snapshot's sums with the writes of one interval.
struct Writes {
    sums: PrefixSums,
    interval: Duration,
    /// Whether the watch has delivered all of them.
    is_complete: bool,
}

impl EtcdSource {
    /// Downloads a snapshot into a file without a name, which the kernel deletes however this process ends.
    pub(super) async fn open(
        members: &Members,
        options: &Options,
        on_progress: OnProgress,
    ) -> Result<EtcdSource, TopError> {
        let best = members.by_preference().into_iter().next();
        let (position, url) = best.ok_or_else(|| members.silence())?;
        let member = &members.all[position];
        let status = member.status.clone().map_err(|_| members.silence())?;
        let bytes = status.store.file_bytes.max(status.store.bytes_in_use);
        let dir = options.scratch_dir.as_path();
        let file = tempfile::tempfile_in(dir)
            .and_then(|it| it.set_permissions(Permissions::from_mode(0o600)).map(|()| it))
            .map_err(|error| TopError::Scratch(dir.to_owned(), error))?;
        check_room(&file, dir, bytes)?;
        let is_leader = status.leader == Some(status.member) && members.all.len() > 1;
        on_progress(Progress::Announced { member: member.name.clone(), is_leader, bytes });

        let client = members.client.with_timeout(SILENCE_TIMEOUT);
        let download = download(client, &url, &file, dir, &on_progress);
        let checksum = timeout(options.command_timeout.unwrap_or(Duration::MAX), download)
            .await
            .map_err(|_| TopError::DownloadTooSlow)??;
        let bad = |error| TopError::BadSnapshot(member.name.clone(), error);
        if checksum != Checksum::Valid {
            return Err(bad(FileError::Damaged("its checksum is wrong or missing".to_owned())));
        }
        let (summary, sums) =
            sum_file(file, Origin::Download, &options.grouping, on_progress).await.map_err(bad)?;
        let quota_bytes = match status.store.quota_bytes {
            Some(_) => None,
            None => members.client.member_metrics(&url).await.ok().and_then(|it| it.quota_bytes),
        };
        Ok(EtcdSource {
            sums,
            revision: summary.revision,
            position,
            status,
            quota_bytes: quota_bytes.filter(|it| *it > 0),
            is_first_report: true,
        })
    }

    /// The sizes were expensive, so they are reported even if no member can be watched.
    pub(super) async fn report(
        &mut self,
        members: &mut Members,
        prefix: &[u8],
        interval: Duration,
        max_rows: u16,
    ) -> Report {
        let mut candidates = members.by_preference();
        candidates.sort_by_key(|it| it.0 != self.position);
        let is_first = std::mem::take(&mut self.is_first_report);
        let mut writes = None;
        if candidates.is_empty() {
            let pause = tokio::time::sleep(interval);
            members.retry_silent(interval).await;
            pause.await;
        }
        for (position, url) in candidates {
            let client = members.client.clone();
            let limit = if is_first { Duration::ZERO } else { interval };
            let watched = watch_writes(&client, &url, self.sums.clone(), interval);
            match tokio::join!(watched, members.retry_silent(limit)).0 {
                Ok((watched, status)) => {
                    if position == self.position {
                        self.status = status;
                    }
                    writes = Some(watched);
                    break;
                }
                Err(error) => members.all[position].status = Err(with_root_cause(&error)),
            }
        }

        let mut sums = writes.as_ref().map_or(&self.sums, |it| &it.sums).report(max_rows.into());
        sums.revision = self.revision;
        let interval = writes.as_ref().map(|it| it.interval);
        let mut report = Report::new(SizeSource::Snapshot, prefix, sums, interval);
        report.add_status(&members.all[self.position].name, &self.status);
        report.quota_bytes = report.quota_bytes.or(self.quota_bytes);
        match writes {
            None => report.warnings.push(format!("writes are not counted: {}", members.silence())),
            Some(Writes { is_complete: false, .. }) => {
                report
                    .warnings
                    .push("the watch fell behind, so some writes are not counted".into());
            }
            Some(_) => {}
        }
        report
    }
}

fn check_room(file: &File, dir: &Path, snapshot_bytes: u64) -> Result<(), TopError> {
    let volume =
        rustix::fs::fstatvfs(file).map_err(|it| TopError::Scratch(dir.to_owned(), it.into()))?;
    let free_bytes = volume.f_bavail.saturating_mul(volume.f_frsize);
    let reserve_bytes = scratch_reserve_bytes(volume.f_blocks.saturating_mul(volume.f_frsize));
    let needed_bytes = snapshot_bytes.saturating_add(reserve_bytes);
    if free_bytes < needed_bytes {
        return Err(TopError::NoRoom { dir: dir.to_owned(), needed_bytes, free_bytes });
    }
    Ok(())
}

async fn download(
    client: Client,
    url: &str,
    file: &File,
    dir: &Path,
    on_progress: &OnProgress,
) -> Result<Checksum, TopError> {
    let failed = |error: ClientError| {
        if error.is_unauthorized() {
            TopError::Unauthorized(error)
        } else {
            TopError::Download(error)
        }
    };
    let mut download = client.snapshot(url).await.map_err(failed)?;
    let (mut verifier, mut done_bytes) = (ChecksumVerifier::default(), 0);
    let mut writer = SparingWriter::new(file, Reserve::Whole);
    while let Some(piece) = download.next_piece().await.map_err(failed)? {
        let is_first = done_bytes == 0;
        done_bytes += piece.blob.len() as u64;
        let total_bytes = done_bytes.saturating_add(piece.remaining_bytes);
        // Only the first piece tells the real length.
        if is_first {
            check_room(file, dir, total_bytes)?;
        }
        writer.write_all(&piece.blob).map_err(|error| TopError::Scratch(dir.to_owned(), error))?;
        verifier.update(&piece.blob);
        on_progress(Progress::Advanced { activity: "downloading", done_bytes, total_bytes });
    }
    Ok(verifier.finish())
}

/// Adds the writes between two statuses that are `interval` apart, and returns the second status.
async fn watch_writes(
    client: &Client,
    url: &str,
    mut sums: PrefixSums,
    interval: Duration,
) -> Result<(Writes, Status), ClientError> {
    let start = Mark::of(&client.status(url).await?);
    let mut watch = client.watch_all(url, start.revision + 1).await?;
    let mut seen = start.revision;
    let during = add_events(&mut watch, &mut sums, &mut seen, i64::MAX);
    let is_compacted = timeout(interval, during).await.ok().transpose()?.is_some();
    let status = client.status(url).await?;
    let end = Mark::of(&status);
    if !is_compacted {
        let rest = add_events(&mut watch, &mut sums, &mut seen, end.revision);
        timeout(client.timeout(), rest).await.ok().transpose()?;
    }
    let writes =
        Writes { sums, interval: end.at.since(start.at), is_complete: seen >= end.revision };
    Ok((writes, status))
}

/// Adds events until `seen`, the last whole revision, has reached `last`, or a compaction ends the watch.
async fn add_events(
    watch: &mut Watch,
    sums: &mut PrefixSums,
    seen: &mut i64,
    last: i64,
) -> Result<(), ClientError> {
    while *seen < last {
        let WatchUpdate::Events(events) = watch.next_update().await? else { break };
        for event in events.iter().filter(|it| it.kv.mod_revision <= last) {
            sums.add_write(&event.kv.key, event.kv.value.len());
            if event.ends_revision {
                *seen = event.kv.mod_revision;
            }
        }
    }
    Ok(())
}
