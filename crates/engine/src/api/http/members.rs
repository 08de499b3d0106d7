//! `/v2/members`, the member list of etcd's v2 API, which etcdctl uses with `ETCDCTL_API=2`.
//! Nothing else of that API is served.
//!
//! Source: etcd 3.4's `api/v2http/client.go`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_io::proto::etcdserverpb::Member;
use quorate_types::MemberId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::super::replica_access::Api;
use super::{error_response, json_response, refuse_other_methods};
use crate::api::cluster::peer_urls::normalize_peer_urls;
use crate::api_error::ApiError;
use crate::replica::Replica;

/// The largest request body. It is more than any list of URLs needs.
const MAX_BODY_BYTES: usize = 64 << 10;
/// How long a client may take to send the request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const CLUSTER_ID_HEADER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A member in a response. The fields have the same order as in etcd.
#[derive(Debug, Serialize)]
struct MemberJson {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// The body of a request that adds or changes a member.
#[derive(Debug, Deserialize)]
struct PeerUrlsJson {
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
}

impl From<Member> for MemberJson {
    fn from(member: Member) -> MemberJson {
        let mut client_urls = member.client_urls;
        client_urls.sort();
        let id = MemberId(member.id).to_string();
        MemberJson { id, name: member.name, peer_urls: member.peer_urls, client_urls }
    }
}

/// Handles `/v2/members`, which lists the members or adds one.
pub(super) async fn handle_members<R: Replica>(
    State(api): State<Arc<Api<R>>>,
    method: Method,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let response = match method {
        Method::GET => member_list_response(&api),
        Method::POST => {
            add_member(&api, &headers, body).await.unwrap_or_else(IntoResponse::into_response)
        }
        // These methods are allowed only with the ID of a member in the path.
        Method::PUT | Method::DELETE => {
            error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
        }
        _ => refuse_unknown_method(&method),
    };
    with_cluster_id(&api, response)
}

/// Handles `/v2/members/NAME`, where the name is `leader` or the ID of a member.
pub(super) async fn handle_member<R: Replica>(
    State(api): State<Arc<Api<R>>>,
    Path(name): Path<String>,
    method: Method,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let response = match method {
        Method::GET if name == "leader" => leader_response(&api),
        Method::GET => refusal(StatusCode::NOT_FOUND, "Not found").into_response(),
        Method::PUT => update_member(&api, &name, &headers, body)
            .await
            .unwrap_or_else(IntoResponse::into_response),
        Method::DELETE => {
            remove_member(&api, &name).await.unwrap_or_else(IntoResponse::into_response)
        }
        // As in etcd, the name in the path is ignored here.
        Method::POST => {
            add_member(&api, &headers, body).await.unwrap_or_else(IntoResponse::into_response)
        }
        _ => refuse_unknown_method(&method),
    };
    with_cluster_id(&api, response)
}

fn refuse_unknown_method(method: &Method) -> Response {
    let allowed = [Method::GET, Method::POST, Method::DELETE, Method::PUT];
    refuse_other_methods(method, &allowed).unwrap_or_default()
}

fn member_list_response<R: Replica>(api: &Api<R>) -> Response {
    let members = api.replica().members().into_iter().map(MemberJson::from).collect();
    json_response(StatusCode::OK, format!("{}\n", to_json(&MembersJson { members })))
}

#[derive(Serialize)]
struct MembersJson {
    members: Vec<MemberJson>,
}

fn leader_response<R: Replica>(api: &Api<R>) -> Response {
    let leader = api.raft_status().leader;
    let mut members = api.replica().members().into_iter();
    match members.find(|it| Some(MemberId(it.id)) == leader) {
        Some(leader) => {
            let leader = MemberJson::from(leader);
            json_response(StatusCode::OK, format!("{}\n", to_json(&leader)))
        }
        None => refusal(StatusCode::SERVICE_UNAVAILABLE, "During election").into_response(),
    }
}

async fn add_member<R: Replica>(
    api: &Arc<Api<R>>,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, Refusal> {
    let urls = read_peer_urls(headers, body).await?;
    let added = with_timeout(api, api.replica().add_member(urls, false)).await;
    let (member, _) = added.map_err(|fault| match fault {
        ApiError::MemberExists => refusal(StatusCode::CONFLICT, "membership: ID exists"),
        ApiError::PeerUrlExists => refusal(StatusCode::CONFLICT, "membership: peerURL exists"),
        fault => log_and_hide_error("added", fault),
    })?;
    Ok(json_response(StatusCode::CREATED, to_json(&MemberJson::from(member))))
}

async fn update_member<R: Replica>(
    api: &Arc<Api<R>>,
    name: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, Refusal> {
    let id = parse_id(name)?;
    let urls = read_peer_urls(headers, body).await?;
    with_timeout(api, api.replica().update_member(id, urls)).await.map_err(
        |fault| match fault {
            ApiError::PeerUrlExists => refusal(StatusCode::CONFLICT, "membership: peerURL exists"),
            ApiError::MemberNotFound => no_such_member_refusal(name),
            fault => log_and_hide_error("updated", fault),
        },
    )?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn remove_member<R: Replica>(api: &Arc<Api<R>>, name: &str) -> Result<Response, Refusal> {
    let id = parse_id(name)?;
    with_timeout(api, api.replica().remove_member(id)).await.map_err(|fault| match fault {
        ApiError::MemberNotFound if api.replica().read(|state| state.is_removed(id)) => {
            refusal(StatusCode::GONE, &format!("Member permanently removed: {name}"))
        }
        ApiError::MemberNotFound => no_such_member_refusal(name),
        fault => log_and_hide_error("removed", fault),
    })?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Makes a change of the member list within the timeout of a request.
async fn with_timeout<R: Replica, T>(
    api: &Api<R>,
    change: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let timeout = api.options().request_timeout();
    tokio::time::timeout(timeout, change).await.unwrap_or(Err(ApiError::Timeout))
}

/// The peer URLs in the body of a request.
async fn read_peer_urls(headers: &HeaderMap, body: Body) -> Result<Vec<String>, Refusal> {
    let kind = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |it| it.as_bytes());
    if kind != b"application/json" {
        let kind = String::from_utf8_lossy(kind);
        let text = format!("Bad Content-Type {kind}, accept application/json");
        return Err(refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text));
    }
    let bad_request = |text: &str| refusal(StatusCode::BAD_REQUEST, text);
    let body = match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await {
        Ok(Ok(body)) => body,
        Ok(Err(error)) => return Err(bad_request(&error.to_string())),
        Err(_) => return Err(refusal(StatusCode::REQUEST_TIMEOUT, "the body did not come")),
    };
    let body: PeerUrlsJson =
        serde_json::from_slice(&body).map_err(|it| bad_request(&it.to_string()))?;
    normalize_peer_urls(&body.peer_urls).map_err(|it| bad_request(&it))
}

fn parse_id(name: &str) -> Result<MemberId, Refusal> {
    name.parse().map_err(|_| no_such_member_refusal(name))
}

fn no_such_member_refusal(name: &str) -> Refusal {
    refusal(StatusCode::NOT_FOUND, &format!("No such member: {name}"))
}

/// Logs an error. As in etcd, the client gets no details of it.
fn log_and_hide_error(what: &str, fault: ApiError) -> Refusal {
    tracing::warn!(%fault, "a member could not be {what}");
    refusal(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
}

/// An error response in the form of the v2 API.
#[derive(Debug)]
struct Refusal {
    status: StatusCode,
    message: String,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        json_response(self.status, json!({ "message": self.message }).to_string())
    }
}

fn refusal(status: StatusCode, message: &str) -> Refusal {
    Refusal { status, message: message.to_owned() }
}

fn to_json(it: &impl Serialize) -> String {
    // This cannot fail for strings and lists of them.
    serde_json::to_string(it).unwrap_or_default()
}

/// Adds the cluster's ID as a header, which every response of the v2 API has.
fn with_cluster_id<R: Replica>(api: &Api<R>, mut response: Response) -> Response {
    if let Ok(id) = HeaderValue::from_str(&api.replica().cluster_id().to_string()) {
        response.headers_mut().insert(CLUSTER_ID_HEADER, id);
    }
    response
}
