//! All limits, each with its default and the values that tests draw, from the smallest valid one on.

use std::ops::RangeInclusive;

use super::{COUNT, Limits};

macro_rules! limits {
    ($($(#[$doc:meta])+ $name:ident = $default:expr, tiny $tiny:expr;)+) => {
        /// A threshold between two paths; see [the module](super).
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Limit {
            $($(#[$doc])+ $name,)+
        }

        impl Limit {
            /// Every limit.
            pub const ALL: [Limit; [$(Limit::$name),+].len()] = [$(Limit::$name),+];
        }

        impl Limits {
            /// The limits outside of tests.
            pub const DEFAULT: Limits = Limits([$($default),+]);
        }

        pub(super) const TINY_VALUES: [RangeInclusive<usize>; COUNT] = [$($tiny),+];
    };
}

limits! {
    // Applying entries.

    /// The most keys that are visited or written while the state is locked, which takes a few
    /// milliseconds. An entry with more is applied on another thread.
    WorkPerStep = 4096, tiny 1..=12;
    /// The most entries that are applied under one lock on the state.
    EntriesPerLock = 64, tiny 1..=4;
    /// Changes are passed to watches on another thread if each watch getting each of them would be
    /// more deliveries than this, which take about 10 ms.
    DeliveriesInPlace = 200_000, tiny 0..=4;
    /// The most bytes of large commands that wait to be applied. Others are read from the log again.
    PrefetchedBytes = 16 << 20, tiny 0..=512;
    /// Commands up to this size do not count for that, because their number is limit enough.
    SmallCommandBytes = 16 << 10, tiny 0..=64;
    /// A shorter value is copied, because it would keep its whole log entry in memory.
    SharedValueBytes = 512 << 10, tiny 0..=32;

    // Responses.

    /// A read of at most this many keys takes less time than handing it to another thread and back.
    QuickReadKeys = 512, tiny 0..=6;
    /// How many bytes of a response are read at once, while the state may be locked.
    ImmediateResponseBytes = 128 << 10, tiny 0..=2048;
    /// A read that needs no more memory runs without a reservation, so that a count or a short list
    /// does not wait behind large responses.
    UnreservedReadBytes = 64 << 10, tiny 0..=128;
    /// A writing transaction whose reads need more memory always reserves it before it is proposed.
    UnreservedTxnBytes = 2 << 20, tiny 0..=128;
    /// The response to a write waits for the memory of large responses only if it lacks more than this.
    UnreservedResponseBytes = 128 << 10, tiny 0..=128;
    /// A response may take this much beyond its budget, so that large ones never make a small one fail.
    GuaranteedResponseBytes = 16 << 10, tiny 0..=64;
    /// How much of a large response is encoded at a time.
    ResponseChunkBytes = 256 << 10, tiny 1..=256;
    /// In a list of pairs that are this long on average, each value is a chunk of its own, so that it is not copied.
    /// Shorter ones are read together.
    UncopiedValueBytes = 64 << 10, tiny 1..=128;

    // The key-value store.

    /// The most keys of a leaf of the key index, and the most children of a branch.
    IndexNodeItems = 63, tiny 3..=8;
    /// A leaf whose keys are longer than this is split, because a change of a shared leaf copies them.
    IndexLeafBytes = 64 << 10, tiny 0..=32;
    /// How many keys a start collects before it sorts them.
    CollectedKeys = 100_000, tiny 1..=8;
    /// How many of the newest records are in one of the chunks that copies of the store share.
    RecentChunkRuns = 256, tiny 1..=8;
    /// Deleted keys are packed into buffers of this size.
    PackedKeyBytes = 60 << 10, tiny 1..=8;
    /// If at most this many keys of a range have changed, the index can find the changes. Otherwise, all
    /// records of the store are scanned.
    KeysReadByIndex = 5000, tiny 0..=10;
    /// A scan lists the compacted records while the store is locked only if there are at most this many.
    ListedGarbage = 10_000, tiny 0..=16;
    /// How many compacted revisions are sorted at a time, which takes a tenth of a millisecond.
    SortedRunLength = 4096, tiny 1..=16;
    /// How much more than the size of the store a reader may keep of compacted records. This gives
    /// the reader of a small store some time, too.
    PinnedSpareBytes = 128 << 20, tiny 0..=4096;

    // Watches.

    /// A call that creates or cancels a watch waits for about this many deliveries at most.
    DeliveriesPerLock = 8192, tiny 0..=4;
    /// The size of the events that may wait for one stream. Its watches read further ones from history.
    WatchBufferBytes = 4 << 20, tiny 0..=1024;
    /// The most previous values that a watch reads while the store is locked.
    QuickEvents = 64, tiny 0..=3;
    /// The size up to which several revisions share a response, previous values included. It is well
    /// below the 4 MiB that gRPC clients accept by default. A larger revision is sent alone.
    WatchResponseBytes = 1 << 20, tiny 1..=1024;
    /// How many changes a watch reads from history at a time. A revision with over twice as many is
    /// read while it is sent.
    HistoryChanges = 1000, tiny 1..=8;
    /// Such a revision is read in pieces of this size.
    EventPieceBytes = 128 << 10, tiny 1..=128;
    /// A chunk of a watch stream ends with the event that reaches this size.
    WatchChunkBytes = 64 << 10, tiny 1..=256;
    /// An event of this size is a chunk by itself.
    UncopiedEventBytes = 32 << 10, tiny 1..=96;

    // The checkpoint.

    /// The most records that a round of the checkpointer copies or drops while the state is locked.
    RecordsInPlace = 16_384, tiny 0..=12;
    /// How many compacted records one round deletes from the checkpoint at most.
    DeletionsPerRound = 8000, tiny 1..=64;
    /// This many bytes of commands end the long pause between two rounds.
    RoundBytes = 512 << 10, tiny 1..=2048;
    /// While more bytes of applied commands wait for the checkpoint's writer, no entry is applied.
    UnwrittenBytes = 64 << 20, tiny 0..=4096;
    /// The checkpoint's writer takes no further batch while this many bytes wait in its queue.
    BacklogBytes = 32 << 20, tiny 1..=4096;
    /// Waiting batches are combined up to this many bytes. This saves system calls.
    CombinedBatchBytes = 2 << 20, tiny 0..=4096;
    /// Records are synced once a batch leaves this many bytes of them in the page cache. The log's syncs
    /// would have to wait behind more. On a slow disk the batches grow, so this does not limit the throughput.
    UnsyncedBytes = 192 << 10, tiny 1..=4096;
    /// After this many bytes, the writer flushes before its interval is over, so that the log can be purged.
    UnflushedBytes = 8 << 20, tiny 1..=16_384;
    /// A segment with this many bytes gets no further records. Writes wait while one is copied, and
    /// each keeps two files open.
    SegmentBytes = 32 << 20, tiny 1..=8192;
    /// How many bytes of consecutive records are read, or written, with one system call.
    TransferBytes = 256 << 10, tiny 1..=1024;
    /// Records of a list that are no further apart than this are read together, because copying the bytes between
    /// them costs less than another system call.
    SkippedBytes = 4 << 10, tiny 0..=256;
    /// A shorter value is not worth an attempt to compress it.
    CompressedValueBytes = 128, tiny 0..=64;
    /// Records with more bytes in key and value are not cached. This limits the cache to about 12 MiB.
    /// For a larger value, the read from the page cache costs little beside sending it.
    CachedRecordBytes = 512, tiny 0..=16;

    // The log, and messages between members.

    /// The default of [`LogOptions::segment_bytes`](crate::log::LogOptions::segment_bytes).
    LogSegmentBytes = 64 << 20, tiny 1024..=32_768;
    /// The default of [`LogOptions::memory_bytes`](crate::log::LogOptions::memory_bytes).
    LogCacheBytes = 4 << 20, tiny 0..=8192;
    /// The default of [`LogOptions::queue_bytes`](crate::log::LogOptions::queue_bytes).
    LogQueueBytes = 32 << 20, tiny 1..=8192;
    /// The default of [`LogOptions::group_bytes`](crate::log::LogOptions::group_bytes).
    LogGroupBytes = 4 << 20, tiny 1..=4096;
    /// The log remembers where an entry is after each this many bytes, and finds others by reading on.
    LogLocationBytes = 64 << 10, tiny 0..=2048;
    /// The most bytes of commands in one read of the log, and so in one message to a follower.
    LogReadBytes = 1 << 20, tiny 1..=4096;
    /// While this many bytes to a follower are unanswered, no more are sent, however fast and far it is.
    UnansweredBytes = 8 << 20, tiny 1..=4096;
    /// A chunk of a snapshot is sent once it has this many bytes.
    SnapshotChunkBytes = 512 << 10, tiny 1..=4096;
    /// A follower writes and flushes this much of a snapshot at a time. After a crash, up to twice as
    /// much has to be sent again.
    SnapshotBatchBytes = 16 << 20, tiny 1..=8192;
    /// A longer proposal is forwarded on the bulk lane, so that reads and renewals do not wait behind it.
    ForwardedBytes = 128 << 10, tiny 16..=256;
    /// A shorter body of a frame is copied, because it would keep the whole receive buffer in memory.
    SharedBodyBytes = 64 << 10, tiny 0..=256;
}

/// See [`Limits::with_throughput`].
pub(super) const LEAST_FOR_THROUGHPUT: &[(Limit, usize)] = &[
    (Limit::ResponseChunkBytes, 4 << 10),
    (Limit::WatchResponseBytes, 4 << 10),
    (Limit::PinnedSpareBytes, 16 << 20),
    (Limit::DeletionsPerRound, 64),
    (Limit::UnwrittenBytes, 1 << 20),
    (Limit::BacklogBytes, 1 << 20),
    (Limit::UnflushedBytes, 256 << 10),
    (Limit::SegmentBytes, 256 << 10),
    (Limit::TransferBytes, 1 << 10),
    (Limit::LogSegmentBytes, 1 << 20),
    (Limit::LogQueueBytes, 1 << 20),
    (Limit::LogGroupBytes, 8 << 10),
    (Limit::LogReadBytes, 16 << 10),
    (Limit::UnansweredBytes, 64 << 10),
    (Limit::ForwardedBytes, 4 << 10),
    (Limit::SnapshotChunkBytes, 32 << 10),
    (Limit::SnapshotBatchBytes, 256 << 10),
];
