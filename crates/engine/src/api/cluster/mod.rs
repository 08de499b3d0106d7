//! The Cluster service: the member list and its changes. The replica decides whether a change is
//! safe.
//!
//! Source: etcd's `api/v3rpc/member.go`.

pub(super) mod peer_urls;

use std::sync::Arc;

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::cluster_server::Cluster;
use quorate_io::proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use quorate_types::MemberId;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use self::peer_urls::normalize_peer_urls;
use super::replica_access::{Api, Call};
use crate::api_error::ApiError;
use crate::replica::Replica;

/// Implements `etcdserverpb.Cluster`.
#[derive(Debug)]
pub(super) struct ClusterService<R>(pub(super) Arc<Api<R>>);

impl<R: Replica> ClusterService<R> {
    fn start_call(&self, name: &'static str, metadata: &MetadataMap) -> Call {
        self.0.start_call(name, &Bytes::new(), metadata)
    }

    /// A response header with the revision 0, as in etcd, because these responses do not depend on
    /// the store.
    #[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
    fn header(&self) -> Option<ResponseHeader> {
        Some(self.0.header(0))
    }
}

#[tonic::async_trait]
impl<R: Replica> Cluster for ClusterService<R> {
    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let work = async {
            let urls =
                normalize_peer_urls(&request.peer_urls).map_err(|_| ApiError::MemberBadUrls)?;
            let (member, members) = self.0.replica().add_member(urls, request.is_learner).await?;
            Ok(MemberAddResponse { header: self.header(), member: Some(member), members })
        };

        self.0.run_call(self.start_call("MemberAdd", &metadata), work).await
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let work = async {
            let members = self.0.replica().remove_member(MemberId(request.id)).await?;
            Ok(MemberRemoveResponse { header: self.header(), members })
        };
        self.0.run_call(self.start_call("MemberRemove", &metadata), work).await
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let work = async {
            // etcd accepts invalid URLs here, and then no peer can reach the member.
            let urls =
                normalize_peer_urls(&request.peer_urls).map_err(|_| ApiError::MemberBadUrls)?;
            let members = self.0.replica().update_member(MemberId(request.id), urls).await?;
            Ok(MemberUpdateResponse { header: self.header(), members })
        };

        self.0.run_call(self.start_call("MemberUpdate", &metadata), work).await
    }

    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let work = async {
            if request.linearizable {
                self.0.read_barrier().await?;
            }
            let members = self.0.replica().members();
            Ok(MemberListResponse { header: self.header(), members })
        };

        self.0.run_call(self.start_call("MemberList", &metadata), work).await
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let work = async {
            let members = self.0.replica().promote_member(MemberId(request.id)).await?;
            Ok(MemberPromoteResponse { header: self.header(), members })
        };
        self.0.run_call(self.start_call("MemberPromote", &metadata), work).await
    }
}
