//! Makes one job the owner of a cluster's place in the store.
//!
//! A job creates the claim with the next number, which only one job can do, and renews it while it
//! runs. Before it writes or deletes, it checks that no later claim exists. Clocks only decide when
//! a takeover is attempted, so a wrong clock does not lead to two owners.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quorate_cluster::{ClusterId, Timestamp};
use quorate_io::clock::Clock;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::Job;
use crate::archive::encode_json;
use crate::{Archive, BackupError, Result};

/// A claim is valid for this much longer than two of the periods at which it is renewed.
const RENEWAL_MARGIN: Duration = Duration::from_secs(2);
/// S3 can refuse a conditional write as a conflict although no object results, and asks for a retry.
const MAX_WRITE_ATTEMPTS: usize = 3;
/// No job makes its claim valid for this long, because `changesSeconds` is at most 300.
const MAX_WATCHED_SECONDS: u64 = 600;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredClaim {
    job: String,
    renewed_at: Timestamp,
    /// This is 0 once the job has ended.
    valid_seconds: u64,
}

/// This job's claim.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    cluster: ClusterId,
    number: u64,
    id: String,
    valid_seconds: u64,
}

impl Claim {
    /// Waits until the place is free, as when the claim of a killed job has expired. Returns the
    /// next claim, which counts only after [`Claim::take`].
    pub(super) fn wait_for_next(job: &Job, cluster: ClusterId) -> Result<Claim> {
        let archive = &job.archive;
        let last = last_number(archive, cluster)?;
        let id = format!("{:016x}", getrandom::u64().map_err(io::Error::from)?);
        let valid_seconds = (2 * job.upload_period() + RENEWAL_MARGIN).as_secs();
        let claim = Claim { cluster, number: last + 1, id, valid_seconds };
        if let Some(former) = claim.read(archive, last)? {
            let age = Duration::from_millis(Clock.now().since(former.renewed_at));
            let remaining = Duration::from_secs(former.valid_seconds).saturating_sub(age);
            let deadline = Clock.monotonic().plus(remaining);
            if !remaining.is_zero() {
                tracing::info!(
                    "waiting up to {remaining:.0?} to see whether the last job still runs"
                );
            }
            while Clock.monotonic() < deadline {
                std::thread::sleep(Duration::from_millis(250));
                match claim.read(archive, last)? {
                    Some(current) if current.valid_seconds == 0 => break,
                    Some(current) if current != former => return Err(claim.owned_error(archive)),
                    _ if job.is_stopping() => {
                        return Err(BackupError::Store(
                            "stopped before the backups began".to_owned(),
                        ));
                    }
                    _ => {}
                }
            }
        }
        Ok(claim)
    }

    pub(super) fn take(&self, archive: &Archive) -> Result<()> {
        let name = self.name(self.number);
        for _ in 0..MAX_WRITE_ATTEMPTS {
            archive.store.write_if_absent(&name, self.encode(self.valid_seconds)?)?;
            if archive.store.read(&name)?.is_some() {
                break;
            }
        }
        self.check(archive)
    }

    /// Fails with [`BackupError::Owned`] if another job has taken this claim first.
    pub(super) fn check_untaken(&self, archive: &Archive) -> Result<()> {
        match self.read(archive, self.number)? {
            Some(other) if other.job != self.id => Err(self.owned_error(archive)),
            _ => Ok(()),
        }
    }

    /// Fails with [`BackupError::Owned`] if another job has taken over, and with
    /// [`BackupError::Damaged`] if the claim is gone, as in a store that was emptied.
    pub(super) fn check(&self, archive: &Archive) -> Result<()> {
        let own = self.read(archive, self.number)?;
        if own.as_ref().is_some_and(|it| it.job != self.id)
            || archive.store.read(&self.name(self.number + 1))?.is_some()
        {
            return Err(self.owned_error(archive));
        }
        let gone = || BackupError::Damaged(format!("{} has disappeared", self.name(self.number)));
        own.map(drop).ok_or_else(gone)
    }

    /// Whether a job still backs up this cluster, as far as the clocks agree. A claim whose time lies
    /// in the future is watched until it is renewed, or for as long as it is valid.
    pub(super) fn is_held(archive: &Archive, cluster: ClusterId) -> Result<bool> {
        match Claim::read_last(archive, cluster)? {
            Some(claim) if claim.renewed_at.is_in_future(Clock.now()) => {
                Claim::is_renewed(archive, cluster)
            }
            Some(claim) => Ok(Clock.now().since(claim.renewed_at) / 1000 < claim.valid_seconds),
            None => Ok(false),
        }
    }

    /// Watches the last claim on a cluster's place until it is renewed or has expired.
    pub(super) fn is_renewed(archive: &Archive, cluster: ClusterId) -> Result<bool> {
        let Some(claim) = Claim::read_last(archive, cluster)? else { return Ok(false) };
        let age_seconds = Clock.now().since(claim.renewed_at) / 1000;

        for _ in age_seconds..claim.valid_seconds.min(MAX_WATCHED_SECONDS) {
            std::thread::sleep(Duration::from_secs(1));
            if let Some(current) = Claim::read_last(archive, cluster)?.filter(|last| *last != claim)
            {
                return Ok(current.valid_seconds > 0);
            }
        }
        Ok(false)
    }

    fn read_last(archive: &Archive, cluster: ClusterId) -> Result<Option<StoredClaim>> {
        let number = last_number(archive, cluster)?;
        Claim { cluster, number, id: String::new(), valid_seconds: 0 }.read(archive, number)
    }

    pub(super) fn renew(&self, archive: &Archive) -> Result<()> {
        self.check(archive)?;
        archive.store.write(&self.name(self.number), self.encode(self.valid_seconds)?)
    }

    /// Does work that may take longer than the claim is valid, as with a distant cluster or store, and
    /// renews the claim meanwhile. Jobs that share a store would otherwise take it from each other for ever.
    pub(super) fn renew_during<T>(&self, job: &Job, work: impl FnOnce() -> T) -> T {
        let (runtime, (done, is_done)) = (Handle::current(), mpsc::channel::<()>());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let _runtime = runtime.enter();
                while is_done.recv_timeout(job.upload_period()) == Err(RecvTimeoutError::Timeout) {
                    // The work, or the next check of the claim, meets the same error and reports it.
                    let _ = self.renew(&job.archive);
                }
            });
            let _done = done;
            work()
        })
    }

    /// Lets the next job start without waiting.
    pub(super) fn release(&self, archive: &Archive) -> Result<()> {
        self.check(archive)?;
        archive.store.write(&self.name(self.number), self.encode(0)?)
    }

    fn name(&self, number: u64) -> String {
        format!("{}/owner/{number}.json", self.cluster)
    }

    fn encode(&self, valid_seconds: u64) -> io::Result<Vec<u8>> {
        encode_json(&StoredClaim { job: self.id.clone(), renewed_at: Clock.now(), valid_seconds })
    }

    /// A damaged claim counts as none, also for its owner, which then stops using it.
    fn read(&self, archive: &Archive, number: u64) -> Result<Option<StoredClaim>> {
        match archive.read_json(&self.name(number)) {
            Err(BackupError::Damaged(_)) => Ok(None),
            claim => claim,
        }
    }

    fn owned_error(&self, archive: &Archive) -> BackupError {
        BackupError::Owned(format!("{}/{}", archive.store.location(), self.cluster))
    }
}

/// The highest number of a claim on the cluster's place; 0 if there is none.
fn last_number(archive: &Archive, cluster: ClusterId) -> Result<u64> {
    let parse = |name: &str| name.strip_suffix(".json")?.parse::<u32>().ok();
    let claims = archive.store.objects(&format!("{cluster}/owner"), parse)?;
    Ok(claims.iter().map(|it| it.0).max().map_or(0, u64::from))
}
