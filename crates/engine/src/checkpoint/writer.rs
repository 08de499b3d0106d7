//! The thread that writes batches to the checkpoint. It writes them in order, flushes at intervals,
//! and reports what is written and what is durable.
//!
//! The queue of batches is bounded in bytes. If it is full, the caller has to wait
//! ([`CheckpointWriter::wait_for_room`]). Nothing is lost if the process ends meanwhile, because
//! the log still contains everything that is not durable here. After an error nothing more is
//! written, and every caller gets that error.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};
use tokio::sync::{oneshot, watch};

use super::upkeep::Upkeep;
use super::{Batch, Checkpoint};
use crate::durations::DurationRecorder;
use crate::limits::Limit;
use crate::mvcc::StoreError;
use crate::platform::threads::{Queue, RecvTimeoutError, Sender, Thread, queue};

/// How long, and how much, the writer may delay writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterLimits {
    /// The maximum time between a write and the flush that makes it durable.
    pub flush_interval: Duration,
    /// The maximum number of bytes that wait to be written. The last batch may exceed it.
    pub max_backlog_bytes: usize,
}

impl Default for WriterLimits {
    /// One second, and [`Limit::BacklogBytes`].
    fn default() -> Self {
        WriterLimits {
            flush_interval: Duration::from_secs(1),
            max_backlog_bytes: Limit::BacklogBytes.get(),
        }
    }
}

/// How much the checkpoint contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterPosition {
    /// The index of the last applied log entry, from [`Batch::applied`].
    pub applied: u64,
    /// The main revision of the last record.
    pub revision: i64,
    /// The number of records that were removed since the writer was started.
    pub removed: u64,
}

/// The state of the checkpoint's writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriterStatus {
    /// How much can be read from the checkpoint. [`mvcc::Store`](crate::mvcc::Store) may
    /// drop its own copies of these records.
    pub written: WriterPosition,
    /// How much is durable. The log may be purged up to there.
    pub durable: WriterPosition,
    /// The error after which nothing more is written, if there was one.
    pub failed: Option<StoreError>,
}

/// Why a batch was not accepted. The batch is returned.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// Too many bytes are waiting: call [`CheckpointWriter::wait_for_room`] first.
    #[error("too much data is waiting to be written to the checkpoint")]
    QueueFull(Batch),
    /// The checkpoint has failed.
    #[error("the checkpoint has failed")]
    Failed(Batch, #[source] StoreError),
}

type Reply = oneshot::Sender<WriterPosition>;

enum WriterCommand {
    Write(Batch, usize),
    Flush(Reply),
    Defragment(Reply),
    Stop,
}

/// The handle of the writer thread; see [the module](self). When the handle is dropped, the thread
/// writes and flushes all waiting batches, and then ends.
#[derive(Debug)]
pub struct CheckpointWriter {
    commands: Sender<WriterCommand>,
    limits: WriterLimits,
    backlog_bytes: Arc<AtomicUsize>,
    status: watch::Receiver<WriterStatus>,
    thread: Option<Thread>,
}

impl CheckpointWriter {
    /// Starts the thread, which continues after the last batch in the checkpoint.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the checkpoint cannot be read or the thread cannot be started.
    pub fn start(
        checkpoint: Arc<dyn Checkpoint>,
        limits: WriterLimits,
    ) -> Result<CheckpointWriter, StoreError> {
        CheckpointWriter::start_with_durations(
            checkpoint,
            limits,
            Arc::new(DurationRecorder::for_disk()),
        )
    }

    /// As [`CheckpointWriter::start`], but records the duration of each flush in `flush_durations`.
    /// An earlier writer may have recorded its durations there, too.
    ///
    /// # Errors
    ///
    /// As [`CheckpointWriter::start`].
    pub fn start_with_durations(
        checkpoint: Arc<dyn Checkpoint>,
        limits: WriterLimits,
        flush_durations: Arc<DurationRecorder>,
    ) -> Result<CheckpointWriter, StoreError> {
        let (applied, revision) = (checkpoint.applied_index()?, checkpoint.last_revision()?.main);
        let at = WriterPosition { applied, revision, removed: 0 };
        // The first status reports the current content as durable, so this makes sure that it is.
        // If it was flushed before, this does nothing.
        checkpoint.flush()?;
        let start = WriterStatus { written: at, durable: at, failed: None };
        let (status_sender, status) = watch::channel(start);
        let (commands, received) = queue();
        let backlog_bytes = Arc::new(AtomicUsize::new(0));
        let thread_state = WriterThread {
            checkpoint,
            flush_interval: limits.flush_interval,
            backlog_bytes: Arc::clone(&backlog_bytes),
            status_sender,
            flush_durations,
            flush_due: None,
            unflushed_bytes: 0,
            upkeep: Upkeep::new(),
            flush_reply: None,
            defragment_replies: Vec::new(),
        };
        let thread = Thread::start("checkpoint", thread_state.run(received));
        let thread = thread.map_err(|error| StoreError::Io(format!("start a thread: {error}")))?;
        Ok(CheckpointWriter { commands, limits, backlog_bytes, status, thread: Some(thread) })
    }

    /// Queues a batch for writing. Never blocks.
    ///
    /// # Errors
    ///
    /// [`SendError`] with the batch.
    pub fn send(&self, batch: Batch) -> Result<(), SendError> {
        if let Some(error) = &self.status.borrow().failed {
            return Err(SendError::Failed(batch, error.clone()));
        }
        if self.backlog_bytes() >= self.limits.max_backlog_bytes {
            return Err(SendError::QueueFull(batch));
        }
        let size = batch.size();
        self.backlog_bytes.fetch_add(size, Ordering::Relaxed);
        match self.commands.send(WriterCommand::Write(batch, size)) {
            Err(refused) => {
                let WriterCommand::Write(batch, _) = refused.0 else { return Ok(()) };
                Err(SendError::Failed(batch, self.failure()))
            }
            Ok(()) => Ok(()),
        }
    }

    /// The number of bytes that wait to be written.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.load(Ordering::Relaxed)
    }

    /// Waits until [`CheckpointWriter::send`] accepts a batch.
    ///
    /// # Errors
    ///
    /// The error with which the checkpoint has failed.
    pub async fn wait_for_room(&self) -> Result<(), StoreError> {
        let mut status = self.status.clone();
        loop {
            if let Some(error) = &status.borrow_and_update().failed {
                return Err(error.clone());
            }
            if !Limit::BacklogBytes
                .count_path(self.backlog_bytes() >= self.limits.max_backlog_bytes)
            {
                return Ok(());
            }
            if status.changed().await.is_err() {
                return Err(self.failure());
            }
        }
    }

    /// The current status, and notifications of its changes.
    pub fn status(&self) -> watch::Receiver<WriterStatus> {
        self.status.clone()
    }

    /// The position up to which the checkpoint can be read.
    pub fn written(&self) -> WriterPosition {
        self.status.borrow().written
    }

    /// The position up to which the checkpoint is durable.
    pub fn durable(&self) -> WriterPosition {
        self.status.borrow().durable
    }

    /// Waits until all batches that were sent before are durable, and returns the durable position.
    ///
    /// # Errors
    ///
    /// The error with which the checkpoint has failed.
    pub async fn flush(&self) -> Result<WriterPosition, StoreError> {
        self.send_and_wait(WriterCommand::Flush).await
    }

    /// As [`CheckpointWriter::flush`], and then frees the space of all removed records. Batches are
    /// written meanwhile.
    ///
    /// # Errors
    ///
    /// The error with which the checkpoint has failed.
    pub async fn defragment(&self) -> Result<WriterPosition, StoreError> {
        self.send_and_wait(WriterCommand::Defragment).await
    }

    async fn send_and_wait(
        &self,
        command: impl FnOnce(Reply) -> WriterCommand,
    ) -> Result<WriterPosition, StoreError> {
        let (reply, reply_receiver) = oneshot::channel();
        if self.commands.send(command(reply)).is_err() {
            return Err(self.failure());
        }
        reply_receiver.await.map_err(|_| self.failure())
    }

    /// Ends the thread, and returns once it no longer uses the checkpoint.
    pub async fn close(&self) {
        let _ = self.commands.send(WriterCommand::Stop);
        // This returns when the thread drops its sender.
        let _ = self.status().wait_for(|_| false).await;
    }

    /// Writes and flushes all waiting batches, and ends the thread. Blocks until then.
    ///
    /// # Errors
    ///
    /// The error with which the checkpoint has failed, now or earlier.
    pub fn stop(mut self) -> Result<WriterPosition, StoreError> {
        let _ = self.commands.send(WriterCommand::Stop);
        if self.thread.take().is_some_and(|it| !it.join()) {
            return Err(self.failure());
        }
        let WriterStatus { durable, failed, .. } = self.status.borrow().clone();
        failed.map_or(Ok(durable), Err)
    }

    fn failure(&self) -> StoreError {
        let failed = self.status.borrow().failed.clone();
        failed.unwrap_or_else(|| StoreError::Io("the checkpoint's writer has ended".to_owned()))
    }
}

/// The state of the writer thread.
struct WriterThread {
    checkpoint: Arc<dyn Checkpoint>,
    flush_interval: Duration,
    backlog_bytes: Arc<AtomicUsize>,
    status_sender: watch::Sender<WriterStatus>,
    flush_durations: Arc<DurationRecorder>,
    /// When the next flush is due; `None` if everything is flushed.
    flush_due: Option<Moment>,
    /// The number of bytes written since the last flush.
    unflushed_bytes: usize,
    upkeep: Upkeep,
    /// After an error these are dropped only once the status has it, where their callers find it.
    flush_reply: Option<Reply>,
    defragment_replies: Vec<Reply>,
}

impl WriterThread {
    async fn run(mut self, mut commands: Queue<WriterCommand>) {
        if let Err(error) = self.process_commands(&mut commands).await {
            tracing::error!(%error, "the checkpoint failed; nothing more is written to it");
            self.status_sender.send_modify(|it| it.failed = Some(error));
        }
    }

    /// Processes commands until [`WriterCommand::Stop`] arrives or the handle is dropped.
    async fn process_commands(
        &mut self,
        commands: &mut Queue<WriterCommand>,
    ) -> Result<(), StoreError> {
        let mut next_command = None;
        loop {
            let due = self.flush_due.into_iter().fold(self.upkeep.next_due(), Moment::min);
            let command = match next_command.take() {
                Some(command) => Ok(command),
                None => commands.recv_timeout(due.since(Clock.monotonic())).await,
            };
            match command {
                Ok(WriterCommand::Write(mut batch, mut size)) => {
                    while !Limit::CombinedBatchBytes.is_reached_by(size) && next_command.is_none() {
                        match commands.try_recv() {
                            Some(WriterCommand::Write(later, more)) => {
                                batch.append(later);
                                size += more;
                            }
                            Some(other) => next_command = Some(other),
                            None => break,
                        }
                    }
                    self.write(batch, size)?;
                }
                Ok(WriterCommand::Flush(reply)) => {
                    self.flush_reply = Some(reply);
                    self.flush()?;
                }
                Ok(WriterCommand::Defragment(reply)) => {
                    self.defragment_replies.push(reply);
                    self.checkpoint.mark_all_garbage();
                    self.upkeep.reclaim_now();
                    self.flush()?;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(WriterCommand::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    return self.flush();
                }
            }
            let is_due = self.flush_due.is_some_and(|due| Clock.monotonic() >= due);
            if is_due || Limit::UnflushedBytes.is_reached_by(self.unflushed_bytes) {
                self.flush()?;
            }
            if self.upkeep.run_due(&*self.checkpoint)? {
                for reply in self.defragment_replies.drain(..) {
                    let _ = reply.send(self.status_sender.borrow().durable);
                }
            }
        }
    }

    fn write(&mut self, batch: Batch, size: usize) -> Result<(), StoreError> {
        self.checkpoint.write(&batch)?;
        self.backlog_bytes.fetch_sub(size, Ordering::Relaxed);
        self.unflushed_bytes += size;
        if self.flush_due.is_none() {
            self.flush_due = Some(Clock.monotonic().plus(self.flush_interval));
        }
        let last = batch.puts.last_revision().map(|it| it.main);
        self.status_sender.send_modify(|it| {
            it.written.applied = batch.applied;
            it.written.revision = last.unwrap_or(it.written.revision);
            it.written.removed += batch.removes.len() as u64;
        });
        Ok(())
    }

    /// Makes all written batches durable.
    fn flush(&mut self) -> Result<(), StoreError> {
        if self.flush_due.is_some() {
            let begun = Clock.monotonic();
            self.checkpoint.flush()?;
            self.flush_durations.record(Clock.monotonic().since(begun));
            (self.flush_due, self.unflushed_bytes) = (None, 0);
            self.status_sender.send_modify(|it| it.durable = it.written);
        }
        if let Some(reply) = self.flush_reply.take() {
            // Sending fails if the caller was cancelled.
            let _ = reply.send(self.status_sender.borrow().durable);
        }
        Ok(())
    }
}
