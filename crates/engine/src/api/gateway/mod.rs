//! The JSON gateway below `/v3/`, for clients without gRPC.
//!
//! ```text
//! POST /v3/kv/put ── routes ── requests: JSON to gRPC ──> the dispatcher, as for any gRPC call
//!                              responses: gRPC to JSON <──┘
//! ```
//!
//! A call therefore passes the same checks, and is counted in the same metrics, as over gRPC.
//!
//! Source: etcd's `embed/serve.go`, and grpc-gateway's `runtime`.

mod requests;
mod responses;
mod routes;
mod watch_lines;

use axum::http::{HeaderMap, HeaderName, Method, Request, Response, header};
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;

use self::requests::RequestReader;
pub(super) use self::routes::is_gateway_path;
use super::dispatch::ResponseFuture;
use super::fairness::memory_budget::MemoryBudget;

/// Answers a request by passing it to `call_grpc`. `max_message_bytes` is the limit for gRPC.
pub(super) async fn handle(
    request: Request<Incoming>,
    max_message_bytes: usize,
    memory: &MemoryBudget,
    call_grpc: impl FnOnce(Request<Body>) -> ResponseFuture,
) -> Response<Body> {
    let response = translate(request, max_message_bytes, memory, call_grpc).await;
    response.unwrap_or_else(|status| responses::error_response(&status))
}

async fn translate(
    request: Request<Incoming>,
    max_message_bytes: usize,
    memory: &MemoryBudget,
    call_grpc: impl FnOnce(Request<Body>) -> ResponseFuture,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let method = routes::find(head.uri.path()).ok_or_else(|| Status::not_found("Not Found"))?;
    if head.method != Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    // Browsers send this header with each POST. Without the check, any web page could write to a
    // member on the machine or in the network of its reader (CVE-2018-1098).
    if head.headers.contains_key(header::ORIGIN) {
        return Err(Status::permission_denied(
            "requests from web pages are refused; send the request without the header Origin",
        ));
    }
    let reader = RequestReader::new(body, method.input(), max_message_bytes);
    let body = reader.into_grpc_body(method.is_client_streaming()).await?;
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut call = Request::post(path).body(body).map_err(|it| Status::internal(it.to_string()))?;
    *call.headers_mut() = grpc_metadata(&head.headers);
    *call.extensions_mut() = head.extensions;
    let Ok(response) = call_grpc(call).await;
    responses::to_json_response(response, &method, memory).await
}

/// The headers that are passed on. `Grpc-Metadata-Hasleader`, for example, becomes `hasleader`.
fn grpc_metadata(headers: &HeaderMap) -> HeaderMap {
    let metadata_name = |name: &HeaderName| match name.as_str() {
        "authorization" | "grpc-timeout" => Some(name.clone()),
        name => name.strip_prefix("grpc-metadata-")?.parse().ok(),
    };
    headers.iter().filter_map(|(name, value)| Some((metadata_name(name)?, value.clone()))).collect()
}
