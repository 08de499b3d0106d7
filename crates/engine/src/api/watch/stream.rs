//! The watch stream of one client. Responses are made only when the client can receive them, so
//! that a client which does not read takes no more memory than its queued events.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use futures_util::future::BoxFuture;
use quorate_io::proto::etcdserverpb::WatchRequest;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use tokio::time::{Sleep, sleep};
use tonic::{Status, Streaming};

use super::super::clients::WatchCount;
use super::super::lease::wait_for_stream_end;
use super::super::replica_access::Api;
use super::kept_view::KeptView;
use super::memory::StreamMemory;
use super::permissions::WatchPermissions;
use crate::api::grpc::status::to_grpc_go_error;
use crate::api_error::ApiError;
use crate::checkpoint::without_waiting;
use crate::platform;
use crate::replica::Replica;
use crate::watch::{
    EncodedEvents, EncodedWatchResponse, FinishedRead, NextResponse, ReadSize, ShortRead,
    StoreRead, WatchHub, WatchSession,
};

/// How often the stream may read the store before other tasks on its thread may run.
const MAX_STORE_READS_PER_POLL: u32 = 8;
/// A batched stream collects events for up to this many steps after it has sent some. A busy member
/// applies entries a thousand times a second, and each response costs both ends system calls and
/// thread switches. A restore to a time can miss the writes of one pause, so it must stay short.
const BATCH_PAUSE_STEPS: u32 = 5;
/// After each step, the pause ends if the events would soon overflow the stream's buffer.
const BATCH_PAUSE_STEP: Duration = Duration::from_millis(20);

type RunningRead = BoxFuture<'static, Result<(FinishedRead, Option<KeptView>), ApiError>>;

/// The watch stream of one client.
pub(super) struct WatchStream<R> {
    pub(super) api: Arc<Api<R>>,
    session: WatchSession,
    watch_count: WatchCount,
    permissions: WatchPermissions,
    /// The requests of the client; `None` after it has closed its half of the stream. Its watches
    /// continue.
    requests: Option<Streaming<WatchRequest>>,
    /// Completes when the stream has to end, with the error for the client.
    end: Pin<Box<dyn Future<Output = ApiError> + Send>>,
    /// Completes when the next progress notifications are due.
    tick: Pin<Box<Sleep>>,
    progress_interval: Duration,
    batching: Batching,
    /// The session's read on another thread. Nothing else happens until it has ended.
    read: Option<RunningRead>,
    /// The memory for what the session reads. Nothing else happens while it is awaited.
    read_memory: StreamMemory,
    pub(super) kept_view: Option<KeptView>,
}

/// Runs a read that may take long. A large revision comes with the view in which it was measured.
async fn read_on_threads<R: Replica>(
    api: Arc<Api<R>>,
    read: StoreRead,
) -> Result<(FinishedRead, Option<KeptView>), ApiError> {
    let replica = Arc::clone(api.replica());
    let short = api.watch_threads.run(move |cancellation| {
        Ok(read.run_unless_large(&replica.read(|state| state.kv.detach(cancellation)))?)
    });
    let read = match short.await? {
        ShortRead::Finished(read) => return Ok((read, None)),
        ShortRead::Large(read) => read,
    };
    let replica = Arc::clone(api.replica());
    let large = api.large_revision_threads.run(move |cancellation| {
        let view = replica.read(|state| state.kv.detach(cancellation));
        let read = read.run(&view)?;
        let kept_view = read.has_unread_events().then(|| KeptView::new(view));
        Ok((read, kept_view))
    });
    large.await
}

/// The state of a stream between its pauses.
enum Batching {
    /// The client wants each event at once.
    Off,
    /// The next event is sent at once, because none was sent since the last pause.
    Idle,
    /// A pause begins as soon as there is nothing more to send.
    Sending,
    Paused {
        step: Pin<Box<Sleep>>,
        steps_left: u32,
    },
}

impl Batching {
    fn pause(steps: u32) -> Batching {
        match steps.checked_sub(1) {
            Some(steps_left) => {
                Batching::Paused { step: Box::pin(sleep(BATCH_PAUSE_STEP)), steps_left }
            }
            None => Batching::Idle,
        }
    }
}

impl<R: Replica> WatchStream<R> {
    pub(super) fn new(
        api: &Arc<Api<R>>,
        hub: &Arc<WatchHub>,
        requests: Streaming<WatchRequest>,
        permissions: WatchPermissions,
        requires_leader: bool,
        is_batched: bool,
        progress_interval: Duration,
    ) -> WatchStream<R> {
        // Up to a tenth is added at random, so that streams which began at the same time do not all
        // send their notifications at the same time.
        let random =
            u32::try_from(platform::random().unwrap_or_default() >> 32).unwrap_or_default();
        let progress_interval = progress_interval
            + progress_interval.mul_f64(f64::from(random) / f64::from(u32::MAX) / 10.0);
        WatchStream {
            api: Arc::clone(api),
            session: WatchSession::new(hub, api.options().max_message_bytes())
                .with_queue_memory(api.watch_queue_memory.for_watch_queue()),
            watch_count: WatchCount::of_current_client(),
            permissions,
            requests: Some(requests),
            end: Box::pin(wait_for_stream_end(Arc::clone(api), requires_leader)),
            tick: Box::pin(sleep(progress_interval)),
            progress_interval,
            batching: if is_batched { Batching::Idle } else { Batching::Off },
            read: None,
            kept_view: None,
            read_memory: StreamMemory::None,
        }
    }

    /// Records that the client still reads, although a long response keeps the stream's memory.
    pub(super) fn note_progress(&self) {
        self.session.note_progress();
        if let StreamMemory::Reserved(it) | StreamMemory::Filled(it) = &self.read_memory {
            it.note_progress();
        }
    }

    /// Handles the next request. Returns false if none has arrived.
    fn poll_request(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        let Some(requests) = &mut self.requests else { return Ok(false) };
        let request = match Pin::new(requests).poll_next(cx) {
            Poll::Pending => return Ok(false),
            Poll::Ready(None) => {
                self.requests = None;
                return Ok(false);
            }
            Poll::Ready(Some(request)) => request.map_err(to_grpc_go_error)?,
        };
        let session = &mut self.session;
        match request.request_union {
            Some(RequestUnion::CreateRequest(it)) => {
                self.api.replica().read(|state| self.permissions.create_watch(state, session, &it));
            }
            Some(RequestUnion::CancelRequest(it)) => {
                self.api.replica().read(|state| session.cancel_watch(&state.kv, it.watch_id));
            }
            Some(RequestUnion::ProgressRequest(_)) => session.request_progress(),
            None => {} // a request of a later version, which etcd ignores, too
        }
        Ok(true)
    }

    /// Asks for the memory of the next read, unless the stream has some. Frozen clients may hold all
    /// of the budget, so it never waits for a full read. A small one fits into what each connection may
    /// always hold, and waits only for the other streams of its own.
    fn request_read_memory(&mut self) {
        if !matches!(self.read_memory, StreamMemory::None) {
            return;
        }
        let budget = &self.api.watch_read_memory;
        if let Some(memory) = budget.try_reserve(self.session.estimate_read_bytes(ReadSize::Full)) {
            self.read_memory = StreamMemory::Reserved(memory);
            self.session.set_read_size(ReadSize::Full);
        } else {
            budget.evict_stalled();
            self.read_memory.request(budget, self.session.estimate_read_bytes(ReadSize::Small));
            self.session.set_read_size(ReadSize::Small);
        }
    }

    fn start_read(&mut self) -> Result<(), ApiError> {
        let read =
            self.api.replica().read(|state| without_waiting(|| self.session.read_store(&state.kv)));
        if let Some(read) = read.map_err(|_| ApiError::StorageFailed)? {
            self.read = Some(Box::pin(read_on_threads(Arc::clone(&self.api), read)));
        } else {
            self.read_memory.fill(self.session.read_bytes());
        }
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ApiError>> {
        if let Some(read) = &mut self.read {
            let (read, kept_view) = ready!(read.as_mut().poll(cx))?;
            (self.read, self.kept_view) = (None, kept_view);
            self.api
                .replica()
                .read(|state| self.session.finish_read(&state.kv, read))
                .map_err(|_| ApiError::StorageFailed)?;
            self.read_memory.fill(self.session.read_bytes());
        }
        Poll::Ready(Ok(()))
    }

    /// The next response. The stream ends with its first error.
    pub(super) fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<EncodedWatchResponse, Status>> {
        if let Poll::Ready(error) = self.end.as_mut().poll(cx) {
            return Poll::Ready(Err(error.into()));
        }
        ready!(self.read_memory.poll(cx));
        ready!(self.poll_read(cx))?;
        if self.tick.as_mut().poll(cx).is_ready() {
            self.tick.set(sleep(self.progress_interval));
            // The new timer is polled once, because only then it wakes this task.
            let _ = self.tick.as_mut().poll(cx);
            self.session.mark_progress_due();
        }
        let mut store_reads = 0;
        loop {
            if matches!(self.read_memory, StreamMemory::Filled(_)) && !self.session.has_unsent() {
                (self.read_memory, self.kept_view) = (StreamMemory::None, None);
            }
            while let Batching::Paused { step, steps_left } = &mut self.batching {
                ready!(step.as_mut().poll(cx));
                let steps = if self.session.is_buffer_filling() { 0 } else { *steps_left };
                self.batching = Batching::pause(steps);
            }
            // A response is sent after each request, so that no response has to wait until all
            // requests are handled.
            let has_request = match self.poll_request(cx) {
                Ok(has_request) => has_request,
                Err(status) => return Poll::Ready(Err(status)),
            };
            let next = self.session.next_response();
            self.watch_count.set(self.session.watch_count());
            // This comes after the events were taken, so none from after a revocation is sent.
            if self.permissions.have_changed() {
                let (permissions, session) = (&mut self.permissions, &mut self.session);
                let cancelled =
                    self.api.replica().read(|it| permissions.check_again(it, session))?;
                match &next {
                    NextResponse::Response(it)
                        if it.events.is_empty() || !cancelled.contains(&it.watch_id) => {}
                    _ => continue,
                }
            }
            match next {
                NextResponse::Response(response) => {
                    let count: usize = response.events.iter().map(EncodedEvents::count).sum();
                    self.api.metrics().sent_events.inc_by(count as u64);
                    if !response.events.is_empty() && matches!(self.batching, Batching::Idle) {
                        self.batching = Batching::Sending;
                    }
                    return Poll::Ready(Ok(response));
                }
                NextResponse::NeedsStore if store_reads == MAX_STORE_READS_PER_POLL => {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                NextResponse::NeedsStore => {
                    self.request_read_memory();
                    ready!(self.read_memory.poll(cx));
                    store_reads += 1;
                    self.start_read()?;
                    ready!(self.poll_read(cx))?;
                }
                NextResponse::Pending if has_request => {}
                NextResponse::Pending if matches!(self.batching, Batching::Sending) => {
                    self.batching = Batching::pause(BATCH_PAUSE_STEPS);
                }
                NextResponse::Pending => {
                    // The watch that waited for this memory may have been cancelled.
                    self.read_memory = StreamMemory::None;
                    if self.session.poll_ready(cx).is_pending() && !self.permissions.poll_change(cx)
                    {
                        return Poll::Pending;
                    }
                }
            }
        }
    }
}
