//! Finds out from the data of an upstream etcd whether raft counts its vote (safety 7), and decides
//! whether it serves the v2 API (safety 41).

use std::time::Duration;

use quorate_cluster::render::NodeConfig;
use quorate_cluster::{EtcdFindings, EtcdVersion, MemberId, Role, V2Api, Vote};
use quorate_home::NodeHome;
use quorate_home::wal::{LogSummary, RaftRole};
use tokio::sync::watch;

use crate::peers::PEER_TIMEOUT;
use crate::tls::NodeTls;

/// The setting that turns etcd's v2 API on.
pub const ENABLE_V2: &str = "enable-v2";

/// From this version on, etcd builds raft's configuration from its member list at each start
/// (`buildConfStateFromV3store` in its `bootstrap.go`), so its log no longer tells who votes.
const VOTES_AS_LISTED_SINCE: EtcdVersion = EtcdVersion(3, 7);
/// How often a learner is asked whether it lists itself as a voter.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// etcd can apply a promotion a moment before it writes it to its log, so the log is read again
/// after this time. It is also the pause after the log could not be read.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(3);
/// How often the log is read while only a later snapshot can settle the matter.
const DOUBT_INTERVAL: Duration = Duration::from_secs(600);

/// Summarizes the log of an upstream etcd on another thread.
///
/// # Errors
///
/// Why the log cannot be read.
pub async fn read_summary(home: NodeHome) -> Result<Option<LogSummary>, String> {
    let read = tokio::task::spawn_blocking(move || home.summarize_log()).await;
    read.map_err(|it| it.to_string())?.map_err(|it| it.to_string())
}

/// What the log of a member says about its vote, if it was listed as a voter before the log was read.
pub fn judge_vote(version: EtcdVersion, log: &LogSummary) -> Vote {
    match log.role.filter(|_| version < VOTES_AS_LISTED_SINCE) {
        Some(RaftRole::Learner) => Vote::Missing,
        Some(RaftRole::MaybePromoted) => Vote::Doubtful,
        Some(RaftRole::Voter) | None => Vote::AsListed,
    }
}

/// Whether no setting decides on the v2 API. etcd refuses the API together with a later stage of
/// `v2-deprecation`.
pub(super) fn has_v2_default(config: &NodeConfig, version: EtcdVersion) -> bool {
    version.has_v2_api()
        && !config.extra.contains_key(ENABLE_V2)
        && config.extra.get("v2-deprecation").is_none_or(|it| it == "not-yet")
}

/// Adds the default of `enable-v2` to a configuration, and returns the findings at the start.
///
/// The API is on because older instructions for etcdctl use it. But it knows nothing of the users
/// of v3, no backup has its keys, and its requests end etcd 3.6. So if `shuns_v2`,
/// it is on only if clients keep keys there.
pub async fn prepare_start(
    config: &mut NodeConfig,
    version: EtcdVersion,
    home: NodeHome,
    shuns_v2: bool,
) -> EtcdFindings {
    if version >= VOTES_AS_LISTED_SINCE {
        return EtcdFindings::default();
    }
    let log = read_summary(home).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "it is not known whether the v2 API has keys");
        Some(LogSummary { may_have_v2_keys: true, ..LogSummary::default() })
    });
    let log = log.unwrap_or_default();
    // Whether it lists itself as a voter shows only once it runs.
    let vote = match judge_vote(version, &log) {
        Vote::Missing => Vote::Unconfirmed,
        vote => vote,
    };
    if !has_v2_default(config, version) {
        return EtcdFindings { vote, v2_api: V2Api::AsWanted };
    }
    let v2_api = match (shuns_v2, log.may_have_v2_keys) {
        (false, _) => V2Api::OnByDefault,
        (true, true) => V2Api::KeptForKeys,
        (true, false) => V2Api::AsWanted,
    };
    config.extra.insert(ENABLE_V2.to_owned(), (v2_api != V2Api::AsWanted).to_string());
    EtcdFindings { vote, v2_api }
}

/// Follows a member that serves until its log confirms it as a voter, which it then stays.
pub(super) struct LogFollower {
    pub(super) home: NodeHome,
    pub(super) member: MemberId,
    pub(super) version: EtcdVersion,
    pub(super) peer_urls: Vec<String>,
    pub(super) tls: NodeTls,
    /// Whether the v2 API is off for lack of keys, and not by a setting.
    pub(super) is_v2_off_by_default: bool,
    pub(super) findings: watch::Sender<EtcdFindings>,
}

impl LogFollower {
    pub(super) async fn run(self) {
        if self.version >= VOTES_AS_LISTED_SINCE {
            return;
        }
        self.wait_until_listed_as_voter().await;
        let mut was_missing = false;
        loop {
            let Ok(Some(log)) = read_summary(self.home.clone()).await else {
                tokio::time::sleep(CONFIRMATION_PAUSE).await;
                continue;
            };
            if self.is_v2_off_by_default && log.may_have_v2_keys {
                self.findings.send_modify(|it| it.v2_api = V2Api::OffDespiteKeys);
            }
            let judged = judge_vote(self.version, &log);
            let (vote, pause) = match judged {
                Vote::Missing if !was_missing => (Vote::Unconfirmed, CONFIRMATION_PAUSE),
                vote => (vote, DOUBT_INTERVAL),
            };
            was_missing = judged == Vote::Missing;
            self.findings.send_modify(|it| it.vote = vote);
            match vote {
                Vote::AsListed => return,
                Vote::Missing => tracing::warn!(
                    "etcd lists this member as a voter, but raft has it as a learner; it has to be \
                     removed and added again"
                ),
                Vote::Doubtful | Vote::Unconfirmed => {}
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Only the member's own list will do, because its log has all that this list has applied.
    async fn wait_until_listed_as_voter(&self) {
        for url in self.peer_urls.iter().cycle() {
            let list = self.tls.peer_client().members(url, PEER_TIMEOUT).await;
            let own = list.into_iter().flat_map(|it| it.members).find(|it| it.id == self.member);
            match own.map(|it| it.role) {
                Some(Role::Voter) => return,
                Some(Role::Learner) => self.findings.send_modify(|it| it.vote = Vote::AsListed),
                None => {}
            }
            tokio::time::sleep(LIST_INTERVAL).await;
        }
    }
}
