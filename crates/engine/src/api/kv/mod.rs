//! The KV service. Linearizable reads wait for the read barrier, and then read this member's own
//! state. Writes are proposed to the log.
//!
//! Source: etcd's `api/v3rpc/key.go` and `v3_server.go`.

pub(super) mod health_probe;
pub(super) mod large_response;
mod range_stream;
mod reads;

use std::pin::{Pin, pin};
use std::sync::Arc;

use axum::http::HeaderMap;
use bytes::Bytes;
use futures_util::Stream;
use quorate_io::proto::etcdserverpb::kv_server::Kv;
use quorate_io::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
    request_op, response_op,
};
use tonic::{Request, Response, Status};

use self::large_response::LargeResponse;
use super::auth::split_request;
use super::fairness::memory_budget::Reservation;
use super::replica_access::{Api, with_timeout};
use crate::api_error::ApiError;
use crate::apply::{self, Answer, Caller, Operation, ReadOnlyTxn, ResponseEncoder, check};
use crate::replica::Replica;

/// Implements `etcdserverpb.KV`.
#[derive(Debug)]
pub(super) struct KvService<R>(pub(super) Arc<Api<R>>);

#[tonic::async_trait]
impl<R: Replica> Kv for KvService<R> {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        self.range_with_headers(metadata.as_ref(), caller.as_ref(), request).await
    }

    type RangeStreamStream =
        Pin<Box<dyn Stream<Item = Result<RangeStreamResponse, Status>> + Send>>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (metadata, caller, request) = split_request(request);
        check::check_range(&request)?;
        range_stream::check_streamable(&request)?;

        if !request.serializable {
            let call = self.0.start_call("RangeStream", &request.key, &metadata);
            self.0.run_call(call, self.0.read_barrier()).await?;
        }
        Ok(range_stream::start(Arc::clone(&self.0), caller, request).await?)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        self.put_with_headers(metadata.as_ref(), caller.as_ref(), request).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        let call = self.0.start_call("DeleteRange", &request.key, &metadata);
        let answer = self.0.run_call(call, self.delete_range(caller.as_ref(), request)).await?;
        let (answer, memory) = self.0.with_memory(answer.into_inner(), None).await;
        self.respond(answer, memory, response_op::Response::ResponseDeleteRange)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        self.txn_with_headers(metadata.as_ref(), caller.as_ref(), request).await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        let is_physical = request.physical;
        let call = self.0.start_call("Compact", &Bytes::new(), &metadata);
        let response = self.0.run_call(call, self.compact(caller.as_ref(), request)).await?;

        if is_physical {
            let call = self.0.start_call("Compact", &Bytes::new(), &metadata);
            self.0
                .run_call(call.without_timeout(), self.0.replica().wait_physical_compaction())
                .await?;
        }
        Ok(response)
    }
}

impl<R: Replica> KvService<R> {
    /// Handles `Range`. The headers are those of the HTTP request.
    pub(super) async fn range_with_headers(
        &self,
        headers: &HeaderMap,
        caller: Option<&Caller>,
        request: RangeRequest,
    ) -> Result<Response<RangeResponse>, Status> {
        let key = request.key.clone();
        let mut call = self.0.start_call_with_headers("Range", &key, headers);
        // As in etcd, the read itself takes as long as its client waits.
        let timeout = call.timeout.take();

        // Passed by value, the large future would be stored and copied several times.
        let work = pin!(async {
            check::check_range(&request)?;
            self.0.check_learner_may_read(request.serializable)?;
            if health_probe::is_health_probe(&request) {
                // The box keeps this rare case from enlarging the future of every read.
                let proof = Box::pin(self.0.commit_proof.renew(&**self.0.replica()));
                with_timeout(timeout, pin!(proof)).await?;
            }
            if !request.serializable {
                with_timeout(timeout, pin!(self.0.read_barrier())).await?;
            }
            self.0.read("Range", &key, caller, request).await
        });

        let (mut answer, memory) = self.0.run_call(call, work).await?.into_inner();
        self.0.fill_header(&mut answer.0.header);
        self.respond(answer, memory, response_op::Response::ResponseRange)
    }

    /// Handles `Txn`. The headers are those of the HTTP request.
    pub(super) async fn txn_with_headers(
        &self,
        headers: &HeaderMap,
        caller: Option<&Caller>,
        request: TxnRequest,
    ) -> Result<Response<TxnResponse>, Status> {
        let key = first_key(&request);
        let mut call = self.0.start_call_with_headers("Txn", &key, headers);
        let timeout = call.timeout.take();

        let work = pin!(async {
            check::check_txn(&request, self.0.options().max_txn_ops)?;
            let Some(is_serializable) = ReadOnlyTxn::of(&request).map(|txn| txn.is_serializable())
            else {
                // A write is committed before its response is known, so that cannot be refused.
                let (answer, reserved) =
                    with_timeout(timeout, pin!(self.write_txn(caller, request))).await?;
                return Ok(self.0.with_memory(answer, reserved).await);
            };

            if !is_serializable {
                with_timeout(timeout, pin!(self.0.read_barrier())).await?;
            }
            self.0.read("Txn", &key, caller, request).await
        });

        let (mut answer, memory) = self.0.run_call(call, work).await?.into_inner();
        self.0.fill_header(&mut answer.0.header);
        self.respond(answer, memory, response_op::Response::ResponseTxn)
    }

    fn respond<T: Default>(
        &self,
        (message, unread): Answer<T>,
        memory: Reservation,
        kind: fn(T) -> response_op::Response,
    ) -> Result<Response<T>, Status> {
        let Some(unread) = unread else { return Ok(Response::new(message)) };
        let encoder = ResponseEncoder::new(kind(message), *unread);
        Ok(LargeResponse::start(encoder, self.0.encoding_threads.clone(), memory)?)
    }

    /// Handles `Put`. The headers are those of the HTTP request.
    pub(super) async fn put_with_headers(
        &self,
        headers: &HeaderMap,
        caller: Option<&Caller>,
        request: PutRequest,
    ) -> Result<Response<PutResponse>, Status> {
        let call = self.0.start_call_with_headers("Put", &request.key, headers);
        let work = pin!(self.put(caller, request));
        self.0.run_call(call, work).await
    }

    async fn put(
        &self,
        caller: Option<&Caller>,
        request: PutRequest,
    ) -> Result<PutResponse, ApiError> {
        check::check_put(&request)?;
        let apply::OperationResponse::Put(mut response) =
            self.0.propose(caller, Operation::Put(request)).await?
        else {
            return Err(ApiError::UnexpectedResponse);
        };

        self.0.fill_header(&mut response.header);
        Ok(response)
    }

    async fn delete_range(
        &self,
        caller: Option<&Caller>,
        request: DeleteRangeRequest,
    ) -> Result<Answer<DeleteRangeResponse>, ApiError> {
        check::check_delete_range(&request)?;
        let response = self.0.propose(caller, Operation::DeleteRange(request)).await?;
        let (apply::OperationResponse::DeleteRange(mut response), unread) = response.into_answer()
        else {
            return Err(ApiError::UnexpectedResponse);
        };

        self.0.fill_header(&mut response.header);
        Ok((response, unread))
    }

    async fn write_txn(
        &self,
        caller: Option<&Caller>,
        request: TxnRequest,
    ) -> Result<(Answer<TxnResponse>, Option<Reservation>), ApiError> {
        // A client without credentials must not be able to fill the log.
        if caller.is_none() {
            self.0.replica().read(|state| state.auth().check_authenticated(None))?;
        }

        // The box keeps this rare case from enlarging the future of every transaction.
        let reserved = if may_read_many_keys(&request) {
            Box::pin(self.0.reserve_for_reads(caller, &request)).await?
        } else {
            None
        };

        match self.0.propose(caller, Operation::Txn(request)).await?.into_answer() {
            (apply::OperationResponse::Txn(response), unread) => Ok(((response, unread), reserved)),
            _ => Err(ApiError::UnexpectedResponse),
        }
    }

    async fn compact(
        &self,
        caller: Option<&Caller>,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, ApiError> {
        let response = self.0.propose(caller, Operation::Compact(request)).await?;
        let apply::OperationResponse::Compact(mut response) = response else {
            return Err(ApiError::UnexpectedResponse);
        };

        self.0.fill_header(&mut response.header);
        Ok(response)
    }
}

/// The key by which a transaction is named in the log.
fn first_key(txn: &TxnRequest) -> Bytes {
    let operations =
        txn.success.iter().filter_map(|operation| match operation.request.as_ref()? {
            request_op::Request::RequestRange(range) => Some(&range.key),
            request_op::Request::RequestPut(put) => Some(&put.key),
            request_op::Request::RequestDeleteRange(delete) => Some(&delete.key),
            request_op::Request::RequestTxn(_) => None,
        });

    let compared_keys = txn.compare.iter().map(|compare| &compare.key);
    compared_keys.chain(operations).next().cloned().unwrap_or_default()
}

fn may_read_many_keys(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(request_op::Request::RequestRange(range)) => !range.range_end.is_empty(),
        Some(request_op::Request::RequestTxn(nested)) => may_read_many_keys(nested),
        _ => false,
    })
}
