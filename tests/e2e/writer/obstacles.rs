//! Stands between an operator and the API server, and refuses certain calls or lets them hang. The ConfigMap
//! `obstacles` in the cluster's namespace says which, so that a test can change them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams};
use parking_lot::Mutex;

use crate::faults::{forward, refuse};

struct Obstacles {
    kube: kube::Client,
    /// `Refused` or `Hanging`, by `VERB.RESOURCE`, with `_` before a subresource.
    faults: Mutex<BTreeMap<String, String>>,
}

pub(crate) fn router(kube: kube::Client, namespace: &str) -> axum::Router {
    let maps: Api<ConfigMap> = Api::namespaced(kube.clone(), namespace);
    let obstacles = Arc::new(Obstacles { kube, faults: Mutex::default() });
    let followed = Arc::clone(&obstacles);
    tokio::spawn(async move {
        loop {
            // The operator's account may list ConfigMaps, but not get or watch them.
            if let Ok(found) =
                maps.list(&ListParams::default().fields("metadata.name=obstacles")).await
            {
                *followed.faults.lock() =
                    found.into_iter().filter_map(|it| it.data).flatten().collect();
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    });
    axum::Router::new().fallback(pass).with_state(obstacles)
}

async fn pass(State(obstacles): State<Arc<Obstacles>>, mut request: Request) -> Response {
    let right = right_for(request.method(), request.uri());
    let fault = obstacles.faults.lock().get(&right).cloned();
    match fault.as_deref() {
        Some("Refused") => return refuse(&right, StatusCode::FORBIDDEN, "Forbidden"),
        Some(_) => std::future::pending().await,
        None => {}
    }
    // A watch has to be made again soon, to meet its obstacle.
    if let Ok(uri) =
        request.uri().to_string().replace("timeoutSeconds=290", "timeoutSeconds=3").parse()
    {
        *request.uri_mut() = uri;
    }
    forward(&obstacles.kube, request).await
}

/// The verb and the resource that RBAC would check.
fn right_for(method: &Method, uri: &Uri) -> String {
    let parts: Vec<_> = uri.path().split('/').filter(|it| !it.is_empty()).collect();
    let after_version = if parts.first() == Some(&"api") { 2 } else { 3 };
    let rest = match parts.get(after_version..).unwrap_or_default() {
        ["namespaces", _, rest @ ..] if !rest.is_empty() => rest,
        rest => rest,
    };
    let verb = match *method {
        Method::GET if uri.query().is_some_and(|it| it.contains("watch=true")) => "watch",
        Method::GET if rest.len() == 1 => "list",
        Method::GET => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        _ => "delete",
    };
    let resource = rest.iter().step_by(2).copied().collect::<Vec<_>>().join("_");
    format!("{verb}.{resource}")
}
