//! Marks Quorate's own watches, so that a standby does not take them for clients that bypass its relay.
//!
//! An upstream etcd tells who is connected only by counts in its metrics, and has none by client. So beside each
//! watch, a call of `Election.Observe` is opened whose request is never sent. The member counts it as started, and
//! does nothing but wait for the request (`_Election_Observe_Handler` in etcd's `v3electionpb`). Both calls share a
//! connection, so they also end together if this process is killed.

use std::future::poll_fn;

use bytes::Bytes;
use futures_util::stream::pending;
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::task::AbortHandle;
use tonic::body::Body;
use tonic::codegen::Service;

use super::TokenChannel;
use super::metrics_text::parse_count;

/// The mark of one watch. It is taken back when this is dropped.
#[derive(Debug)]
pub(super) struct WatchMark(AbortHandle);

impl WatchMark {
    /// If the call fails, the watch still works, and counts as that of any other client.
    pub(super) fn open(mut channel: TokenChannel) -> WatchMark {
        let call = async move {
            let body = Body::new(StreamBody::new(pending::<tonic::Result<Frame<Bytes>>>()));
            let request = hyper::Request::post("/v3electionpb.Election/Observe")
                .version(hyper::Version::HTTP_2)
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(body)
                .ok()?;
            poll_fn(|context| Service::<hyper::Request<Body>>::poll_ready(&mut channel, context))
                .await
                .ok()?;
            Service::call(&mut channel, request).await.ok().map(drop)
        };
        WatchMark(tokio::spawn(call).abort_handle())
    }
}

impl Drop for WatchMark {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The streams that are open on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenStreams {
    /// All watch and keep-alive streams.
    pub all: u64,
    /// The watch streams of Quorate's backup jobs and standbys among them.
    pub own: u64,
}

impl OpenStreams {
    /// Reads a member's metrics; `None` if they do not tell.
    pub(super) fn from_metrics(text: &str) -> Option<OpenStreams> {
        let sum = |metric: &str, labels: &[&str]| -> Option<u64> {
            text.contains(metric).then_some(())?;
            let lines = text.lines().filter(|it| it.starts_with(metric));
            let lines = lines.filter(|line| labels.iter().all(|it| line.contains(it)));
            lines.map(|it| parse_count(it.rsplit(' ').next()?)).sum()
        };
        let open_calls = |labels: &[&str]| {
            let ended = sum("grpc_server_handled_total", labels)?;
            Some(sum("grpc_server_started_total", labels)?.saturating_sub(ended))
        };
        let watches = sum("etcd_debugging_mvcc_watch_stream_total ", &[])?;
        // A real observer of an election watches from inside the member. That stream is among `watches`, but is no
        // call of the watch service, so it remains however many marks there seem to be.
        let marks = open_calls(&["\"Observe\""])?;
        Some(OpenStreams {
            all: watches + open_calls(&["\"LeaseKeepAlive\""])?,
            own: marks.min(open_calls(&["\"etcdserverpb.Watch\""])?).min(watches),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_hide_neither_a_keep_alive_nor_a_real_observer() {
        let read = |watches: u64, watch_calls: u64, observes: u64, keep_alives: u64| {
            let calls = [
                ("Watch", "etcdserverpb.Watch", watch_calls),
                ("Watch", "grpc.health.v1.Health", 9),
                ("Observe", "v3electionpb.Election", observes),
                ("LeaseKeepAlive", "etcdserverpb.Lease", keep_alives),
            ]
            .map(|(method, service, open)| {
                let labels = format!("{{grpc_method=\"{method}\",grpc_service=\"{service}\"}}");
                let started = open + 5;
                format!("grpc_server_started_total{labels} {started}\ngrpc_server_handled_total{labels} 5\n")
            });
            let text =
                format!("etcd_debugging_mvcc_watch_stream_total {watches}\n{}", calls.concat());
            OpenStreams::from_metrics(&text).map(|it| it.all - it.own)
        };
        assert_eq!(read(2, 2, 2, 0), Some(0), "a standby and a backup job");
        assert_eq!(read(3, 3, 2, 0), Some(1), "and a client's watch");
        assert_eq!(read(2, 2, 2, 1), Some(1), "or its keep-alive");
        assert_eq!(read(3, 2, 3, 0), Some(1), "or its election");
        assert_eq!(OpenStreams::from_metrics("etcd_debugging_mvcc_watch_stream_total 0\n"), None);
    }
}
