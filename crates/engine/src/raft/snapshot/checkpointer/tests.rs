//! Tests that need the checkpointer's queue.

use futures_util::FutureExt;
use quorate_types::{ClusterId, Incarnation, MemberId};

use super::*;
use crate::apply::{NO_QUOTA, State};
use crate::checkpoint::MemoryCheckpoint;
use crate::log::{LogOptions, MemberIds};
use crate::logins::Logins;
use crate::raft::adapter::types::log_id;
use crate::raft::applied_state::AppliedState;
use crate::raft::exit::ExitSignal;
use crate::raft::metrics::Counters;
use crate::raft::pending_proposals::PendingProposals;
use crate::raft::state_lock::StateLock;
use crate::watch::{WatchHub, WatchLimits};

fn checkpointer(dir: &std::path::Path, checkpoint: Arc<MemoryCheckpoint>) -> Arc<Checkpointer> {
    let (state, membership) =
        (State::new(checkpoint.clone(), NO_QUOTA), StoredMembership::default());
    let shared = RaftShared {
        moves_changed: watch::Sender::new(()),
        ids: MemberIds { cluster: ClusterId(1), member: MemberId(2), incarnation: Incarnation(3) },
        applied_state: StateLock::new(AppliedState {
            state,
            membership,
            is_membership_unsaved: false,
        }),
        logged_revocations: Arc::default(),
        next_to_apply: watch::Sender::new(0),
        last_applied_term: watch::Sender::new(0),
        pending_proposals: PendingProposals::new(1, 0),
        lessor: Mutex::default(),
        lessor_changed: Notify::new(),
        change_listener: WatchHub::new(WatchLimits::default()),
        logins: Logins::default(),
        exit: ExitSignal::new(),
        is_removed: watch::Sender::new(false),
        is_published: watch::Sender::new(false),
        clock: quorate_io::clock::Clock,
        election_timeout: Duration::MAX,
        counters: Counters::default(),
        apply_wait: crate::durations::Stopwatch::default(),
        unwritten_bytes: 0.into(),
        slow_apply_threshold: Duration::MAX,
    };
    let retention = LogRetention { purge_interval_entries: 1, catch_up_entries: 0 };
    let log = Log::create(&dir.join("log"), shared.ids, LogOptions::default()).unwrap();
    Checkpointer::new(Arc::new(shared), Arc::default(), log, retention, checkpoint).unwrap()
}

/// `Defragment` and a physical `Compact` flush within the client's call.
#[tokio::test]
async fn a_flush_that_is_cancelled_while_the_writer_is_busy_loses_no_batch() {
    let checkpoint = Arc::new(MemoryCheckpoint::default());
    let dir = tempfile::tempdir().unwrap();
    let checkpointer = checkpointer(dir.path(), Arc::clone(&checkpoint));
    let whole_backlog = Bytes::from(vec![0; WriterLimits::default().max_backlog_bytes]);
    for applied in 1..=100_u64 {
        let metadata = vec![(applied.to_string().into(), Some(whole_backlog.clone()))];
        let position =
            CheckpointPosition { id: log_id(1, applied), membership: StoredMembership::default() };
        checkpointer.progress.lock().queue.push_back((
            position,
            Batch { metadata, applied, ..Batch::default() },
            0,
        ));
        checkpointer.persisted_entries.extend_to(applied);
        let _ = checkpointer.flush().now_or_never();
    }
    checkpointer.flush().await.unwrap();
    assert_eq!(checkpoint.all_metadata(b"").unwrap().len(), 100);
}
