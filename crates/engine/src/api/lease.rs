//! The Lease service. Leases are granted and revoked through the log. The leader counts down their
//! time, and renews them.
//!
//! Source: etcd's `api/v3rpc/lease.go`.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::{Either, pending};
use futures_util::stream::try_unfold;
use quorate_io::proto::etcdserverpb::lease_server::Lease;
use quorate_io::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tonic::{Request, Response, Status, Streaming};

use super::auth::split_request;
use super::fairness::charged_body::Prepaid;
use super::grpc::status::to_grpc_go_error;
use super::kv::large_response::SMALL_RESPONSE_BYTES;
use super::replica_access::{Api, requires_leader};
use crate::api_error::ApiError;
use crate::apply::{self, Caller, KeyAccess, Operation, check};
use crate::replica::Replica;

/// What a lease takes in the list of all leases, and in its encoding.
const LISTED_LEASE_BYTES: usize = 32;

/// Implements `etcdserverpb.Lease`.
#[derive(Debug)]
pub(super) struct LeaseService<R>(pub(super) Arc<Api<R>>);

#[tonic::async_trait]
impl<R: Replica> Lease for LeaseService<R> {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        let call = self.0.start_call("LeaseGrant", &Bytes::new(), &metadata);
        self.0.run_call(call, self.grant(caller.as_ref(), request)).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        let call = self.0.start_call("LeaseRevoke", &Bytes::new(), &metadata);
        self.0.run_call(call, self.revoke(caller.as_ref(), request)).await
    }

    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let requires_leader = requires_leader(request.metadata());
        let (_, caller, requests) = split_request(request);
        let renewals = RenewalStream { api: Arc::clone(&self.0), caller, requests };
        let end = Box::pin(wait_for_stream_end(Arc::clone(&self.0), requires_leader));
        let stream = try_unfold((renewals, end), |(mut renewals, mut end)| async move {
            let response = tokio::select! {
                error = &mut end => return Err(Status::from(error)),
                response = renewals.next() => response?,
            };
            Ok(response.map(|response| (response, (renewals, end))))
        });
        Ok(Response::new(Box::pin(stream)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let (metadata, caller, request) = split_request(request);
        let call = self.0.start_call("LeaseTimeToLive", &Bytes::new(), &metadata);
        self.0.run_call(call, self.time_to_live(caller.as_ref(), request)).await.map(with_memory)
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let call = self.0.start_call("LeaseLeases", &Bytes::new(), request.metadata());
        self.0.run_call(call, self.leases(request.extensions().get())).await.map(with_memory)
    }
}

impl<R: Replica> LeaseService<R> {
    async fn grant(
        &self,
        caller: Option<&Caller>,
        mut request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, ApiError> {
        check::check_lease_grant(&mut request, self.0.options().min_lease_ttl())?;
        while request.id == 0 {
            // The ID is positive, so that it looks the same in clients that print it as a signed
            // and as an unsigned number.
            let random = getrandom::u64().map_err(|_| ApiError::StorageFailed)?;
            request.id = i64::try_from(random >> 1).unwrap_or(0);
        }
        let response = self.0.propose(caller, Operation::LeaseGrant(request)).await?;
        let apply::OperationResponse::LeaseGrant(mut response) = response else {
            return Err(ApiError::UnexpectedResponse);
        };
        self.0.fill_header(&mut response.header);
        Ok(response)
    }

    async fn revoke(
        &self,
        caller: Option<&Caller>,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, ApiError> {
        let response = self.0.propose(caller, Operation::LeaseRevoke(request)).await?;
        let apply::OperationResponse::LeaseRevoke(mut response) = response else {
            return Err(ApiError::UnexpectedResponse);
        };
        self.0.fill_header(&mut response.header);
        Ok(response)
    }

    async fn time_to_live(
        &self,
        caller: Option<&Caller>,
        request: LeaseTimeToLiveRequest,
    ) -> Result<(LeaseTimeToLiveResponse, Option<Prepaid>), ApiError> {
        let id = request.id;
        let time_to_live = self.0.replica().lease_time_to_live(id).await?;
        // As in etcd, a TTL of -1 means that the lease does not exist.
        let (ttl, granted_ttl) = time_to_live.unwrap_or((-1, 0));

        // A copy of the lease shares its keys, so writes do not wait while those are listed.
        let readable_lease = |state: &apply::State| -> Result<_, ApiError> {
            state.auth().check_leases(caller, KeyAccess::Read, state.lease(id))?;
            Ok(state.lease(id).cloned())
        };
        let wants_keys = request.keys && time_to_live.is_some();
        let lease = if wants_keys { self.0.replica().read(readable_lease)? } else { None };

        let attached = || lease.iter().flat_map(apply::Lease::keys);
        let key_bytes = attached().map(|key| key.len() + size_of::<Bytes>()).sum();
        let memory = self.reserve(key_bytes).await?;
        let keys = attached().cloned().collect();
        let header = Some(self.0.current_header());
        Ok((LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }, memory))
    }

    async fn leases(
        &self,
        caller: Option<&Caller>,
    ) -> Result<(LeaseLeasesResponse, Option<Prepaid>), ApiError> {
        // After the read barrier, the list contains every lease whose grant was acknowledged by any
        // member. etcd does not wait for it, so its list may lack some.
        self.0.read_barrier().await?;
        let count = self.0.replica().read(|state| state.leases().len());
        let memory = self.reserve(count * LISTED_LEASE_BYTES).await?;
        let leases = self.0.replica().leases_by_expiry();
        self.0.replica().read(|it| it.auth().check_leases(caller, KeyAccess::Read, it.leases()))?;
        let leases = leases.into_iter().map(|id| LeaseStatus { id }).collect();
        Ok((LeaseLeasesResponse { header: Some(self.0.current_header()), leases }, memory))
    }

    /// Waits for the memory of a response, unless it is small.
    async fn reserve(&self, bytes: usize) -> Result<Option<Prepaid>, ApiError> {
        if bytes <= SMALL_RESPONSE_BYTES {
            return Ok(None);
        }
        Ok(Some(Prepaid(Arc::new(self.0.response_memory.reserve(bytes).await?))))
    }
}

/// Has the memory of a response kept until that is sent.
fn with_memory<T>(response: Response<(T, Option<Prepaid>)>) -> Response<T> {
    let (message, memory) = response.into_inner();
    let mut response = Response::new(message);
    if let Some(memory) = memory {
        response.extensions_mut().insert(memory);
    }
    response
}

/// The stream of lease renewals of one client. Each renewal is answered before the next one is
/// read.
struct RenewalStream<R> {
    api: Arc<Api<R>>,
    caller: Option<Caller>,
    requests: Streaming<LeaseKeepAliveRequest>,
}

impl<R: Replica> RenewalStream<R> {
    async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        let Some(LeaseKeepAliveRequest { id }) =
            self.requests.message().await.map_err(to_grpc_go_error)?
        else {
            return Ok(None);
        };
        self.api.replica().read(|state| state.authorize_lease_use(self.caller.as_ref(), id))?;
        // The revision is read before the renewal. Otherwise the lease might be revoked in between,
        // and the response would report it as renewed at a revision at which it no longer exists.
        let header = Some(self.api.current_header());
        let timeout = self.api.options().request_timeout();
        let renewal = tokio::time::timeout(timeout, self.api.replica().renew_lease(id));
        let ttl = renewal.await.unwrap_or(Err(ApiError::Timeout))?;
        Ok(Some(LeaseKeepAliveResponse { header, id, ttl }))
    }
}

/// Waits until a long-lived stream has to end, because the server stops or, with `requires_leader`,
/// because there is no leader. Returns the error for the client.
pub(super) async fn wait_for_stream_end<R: Replica>(
    api: Arc<Api<R>>,
    requires_leader: bool,
) -> ApiError {
    let leader_lost = if requires_leader {
        Either::Left(api.wait_for_leader_loss())
    } else {
        Either::Right(pending())
    };
    tokio::select! {
        () = api.wait_for_stop() => ApiError::Stopped,
        () = leader_lost => ApiError::NoLeader,
    }
}
