//! Lets the simulation's clients call the KV service, for which they have no connection.

use std::sync::Arc;
use std::time::Duration;

use quorate_io::proto::etcdserverpb::kv_server::Kv;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::response_op::Response;
use tonic::{IntoRequest, Status};

use super::Api;
use super::kv::KvService;
use super::kv::large_response::LargeResponse;
use crate::raft::RaftNode;

/// Makes a call, and waits for `pause` before it reads the response.
///
/// # Errors
///
/// The status with which the call has ended.
pub async fn call_kv(
    api: &Arc<Api<RaftNode>>,
    request: Request,
    pause: Duration,
) -> Result<Response, Status> {
    let kv = KvService(Arc::clone(api));
    Ok(match request {
        Request::RequestRange(it) => {
            Response::ResponseRange(read(Kv::range(&kv, it.into_request()).await?, pause).await?)
        }
        Request::RequestPut(it) => {
            Response::ResponsePut(read(Kv::put(&kv, it.into_request()).await?, pause).await?)
        }
        Request::RequestDeleteRange(it) => Response::ResponseDeleteRange(
            read(Kv::delete_range(&kv, it.into_request()).await?, pause).await?,
        ),
        Request::RequestTxn(it) => {
            Response::ResponseTxn(read(Kv::txn(&kv, it.into_request()).await?, pause).await?)
        }
    })
}

async fn read<T: prost::Message + Default>(
    response: tonic::Response<T>,
    pause: Duration,
) -> Result<T, Status> {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
    LargeResponse::complete(response).await
}
