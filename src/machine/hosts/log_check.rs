//! Finds out before a node starts whether older data was put back, by comparing the end of its log
//! with the index that the agents remember of its member (safety 34).

use std::collections::BTreeMap;

use quorate_cluster::{MemberId, Timestamp};
use quorate_home::NodeHome;
use quorate_io::clock::Clock;

use super::HostError;

/// How long a log that was too short is not read again. A person may put the right data back.
const RECHECK_INTERVAL_MS: u64 = 5_000;

/// A log that lacks entries which its member has acknowledged.
#[derive(Debug)]
struct ShortLog {
    home: NodeHome,
    last_index: u64,
    acknowledged_index: u64,
    read_at: Timestamp,
}

/// The logs of this host that were found too short, by member.
#[derive(Debug, Default)]
pub(super) struct ShortLogs(BTreeMap<MemberId, ShortLog>);

impl ShortLogs {
    /// Reads the log in a node's home, and returns whether it is this member's and ends too early.
    /// A log that is missing, damaged or unreadable is left to `quorate node`, which refuses it.
    pub(super) async fn check(
        &mut self,
        home: NodeHome,
        member: MemberId,
        acknowledged_index: u64,
    ) -> Result<bool, HostError> {
        let read = home.clone();
        let report = tokio::task::spawn_blocking(move || read.check_log()).await?.ok().flatten();
        let last_index = report
            .filter(|report| {
                report.ids.is_some_and(|ids| ids.member == member) && report.damage.is_none()
            })
            .map(|report| report.last_index.max(report.snapshot));
        let Some(last_index) = last_index.filter(|index| *index < acknowledged_index) else {
            self.0.remove(&member);
            return Ok(false);
        };

        let read_at = Clock.steady_now();
        self.0.insert(member, ShortLog { home, last_index, acknowledged_index, read_at });
        Ok(true)
    }

    /// Reads the logs again that were too short a while ago.
    pub(super) async fn recheck(&mut self) -> Result<(), HostError> {
        let now = Clock.steady_now();
        let is_due =
            |_: &MemberId, log: &mut ShortLog| now.since(log.read_at) >= RECHECK_INTERVAL_MS;
        for (member, log) in self.0.extract_if(.., is_due).collect::<Vec<_>>() {
            self.check(log.home, member, log.acknowledged_index).await?;
        }
        Ok(())
    }

    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.0.keys().copied()
    }

    /// One sentence for each short log.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(member, log)| {
            format!(
                "{} holds older data (StaleData): its log ends at {}, and member {member} has \
                 acknowledged {}. It is replaced if the others have a quorum; if not, put the newer \
                 data back, or accept the loss: stop the agent, and run it once as `quorate up -f \
                 FILE --trust-data`",
                log.home.data_dir().display(),
                log.last_index,
                log.acknowledged_index
            )
        })
    }
}
