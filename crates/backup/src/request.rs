//! Asks the job for a full, through `request.json` in its timeline. So whoever may write to the
//! store may ask, from any machine, and the job needs no port for it.

use std::time::Duration;

use quorate_io::clock::Clock;
use serde::{Deserialize, Serialize};

use crate::archive::{Head, encode_json};
use crate::{Archive, BackupError, FullState, Result, Timeline};

const POLL_PERIOD: Duration = Duration::from_secs(1);
/// How often a wait checks that the job has not ended meanwhile.
const JOB_CHECK_PERIOD: Duration = Duration::from_secs(60);

/// The ID is random, so that no two clocks have to agree.
#[derive(Serialize, Deserialize)]
struct Request {
    id: u32,
}

impl Archive {
    /// The ID of the last request for a full.
    pub(crate) fn last_request(&self, timeline: Timeline) -> Result<Option<u32>> {
        Ok(self.read_json::<Request>(&format!("{timeline}/request.json"))?.map(|it| it.id))
    }

    fn check_job(&self, timeline: Timeline) -> Result<()> {
        if !self.is_job_running(timeline.cluster)? {
            return Err(BackupError::Cluster(format!(
                "no job backs up cluster {}; start it, wait until it reaches the store, or use \
                 `quorate snapshot save`",
                timeline.cluster
            )));
        }
        if self.timelines(Some(timeline.cluster))?.last() != Some(&timeline) {
            return Err(BackupError::Cluster(format!(
                "timeline {} has ended; ask again for the last one",
                timeline.number
            )));
        }
        Ok(())
    }

    /// Asks for a full that begins after this call, and waits until it is stored.
    ///
    /// # Errors
    ///
    /// If no job runs, the store fails, or there is no such full within `timeout`.
    pub fn request_full(&self, timeline: Timeline, timeout: Duration) -> Result<FullState> {
        self.check_job(timeline)?;
        let (id, begun) = (getrandom::u32().map_err(std::io::Error::from)?, Clock.monotonic());
        let mut job_seen_at = begun;
        self.store.write(&format!("{timeline}/request.json"), encode_json(&Request { id })?)?;
        while Clock.monotonic().since(begun) < timeout {
            std::thread::sleep(POLL_PERIOD);
            if Clock.monotonic().since(job_seen_at) >= JOB_CHECK_PERIOD {
                self.check_job(timeline)?;
                job_seen_at = Clock.monotonic();
            }
            let head: Head = self.read_json(&format!("{timeline}/head.json"))?.unwrap_or_default();
            // A request that has replaced this one was made later, so its full will do too.
            let ids = [id, self.last_request(timeline)?.unwrap_or(id)];
            if let Some((full, _)) =
                head.last_full.zip(head.fulfilled_request.filter(|it| ids.contains(it)))
            {
                return Ok(full);
            }
        }
        Err(BackupError::Cluster(format!(
            "the job has stored no new full backup in {} s, and the request stays; see the job's \
             log, or raise --timeout-seconds",
            timeout.as_secs()
        )))
    }
}
