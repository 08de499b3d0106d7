//! The Usage service, behind `quorate top`: what fills this member, and who loads it.

use std::sync::Arc;

use quorate_io::proto::quoratepb::usage_server::Usage;
use quorate_io::proto::quoratepb::{
    ClientUsage, ClientUsageRequest, KeyUsage, KeyUsageRequest, UsageRow,
};
use tonic::{Request, Response, Status};

use super::auth::split_request;
use super::replica_access::Api;
use crate::replica::Replica;
use crate::usage::{MAX_SEPARATORS, PrefixSums};

const DEFAULT_ROWS: usize = 100;
// Each row repeats the prefix. With these limits, a response stays below gRPC's usual 4 MiB.
const MAX_ROWS: usize = 1000;
const MAX_PREFIX_BYTES: usize = 1024;

impl<R: Replica> Api<R> {
    /// The prefix or key that takes the most bytes, with its history; `None` without keys. This visits
    /// every key, on the thread of the service.
    pub async fn largest_prefix(self: &Arc<Self>) -> Option<UsageRow> {
        let api = Arc::clone(self);
        let largest = self.usage_thread.run(move |cancellation| {
            let view = api.replica().read(|state| state.kv.detach(cancellation));
            let mut sums = PrefixSums::new(b"");
            view.visit_amounts(&bytes::Bytes::new(), i64::MAX, &mut |key, amounts| {
                sums.add(key, amounts);
            })?;
            Ok(sums.report(1).rows.pop())
        });
        largest.await.ok()?
    }
}

/// Implements `quoratepb.Usage`.
pub(super) struct UsageService<R>(pub(super) Arc<Api<R>>);

#[tonic::async_trait]
impl<R: Replica> Usage for UsageService<R> {
    async fn keys(&self, request: Request<KeyUsageRequest>) -> Result<Response<KeyUsage>, Status> {
        let (_, caller, request) = split_request(request);
        let KeyUsageRequest { prefix, writes_after, max_rows, separators } = request;
        if prefix.len() > MAX_PREFIX_BYTES {
            return Err(Status::invalid_argument(format!(
                "quorate: the prefix is longer than {MAX_PREFIX_BYTES} bytes; choose a shorter one"
            )));
        }
        if separators.len() > MAX_SEPARATORS {
            return Err(Status::invalid_argument(format!(
                "quorate: there are more than {MAX_SEPARATORS} separators; give fewer"
            )));
        }
        let writes_after = if writes_after > 0 { writes_after } else { i64::MAX };
        let max_rows = if max_rows == 0 { DEFAULT_ROWS } else { MAX_ROWS.min(max_rows as usize) };
        let api = Arc::clone(&self.0);
        let usage = self.0.usage_thread.run(move |cancellation| {
            // The permissions may have changed during the wait.
            let view = api.replica().read(|state| {
                state.auth().check_root(caller.as_ref()).map(|()| state.kv.detach(cancellation))
            })?;
            let uptime_micros = api.clients.uptime_micros();
            let mut sums = PrefixSums::new(&prefix).with_separators(&separators);
            view.visit_amounts(&prefix, writes_after, &mut |key, amounts| sums.add(key, amounts))?;
            let (revision, compacted) = (view.revision(), view.compacted());
            Ok(KeyUsage { revision, compacted, uptime_micros, ..sums.report(max_rows) })
        });
        Ok(Response::new(usage.await?))
    }

    async fn clients(
        &self,
        _: Request<ClientUsageRequest>,
    ) -> Result<Response<ClientUsage>, Status> {
        Ok(Response::new(self.0.clients.report()))
    }
}
