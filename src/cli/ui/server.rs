//! Serves the page's files and its data, only to browsers that have asked for a loopback address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use quorate_io::StopSignals;
use quorate_io::clock::{Clock, Moment};
use quorate_node::state_page::{build_response, listen, serve_pages};
use tokio::sync::{mpsc, oneshot};

use super::Args;
use crate::access::pages::Pages;
use crate::cli::prelude::*;
use crate::cli::terminal::print;

const DEFAULT_PORT: u16 = 2390;
/// Is followed by the name of a cluster, or by nothing for all of them.
const DATA_PATH: &str = "/clusters/";
/// For this long an answer is used again, so that many tabs cost the cluster no more than two.
const REUSE_TIME: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(15);

const FILES: [(&str, &str, &str); 5] = [
    ("/", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("/style.css", "text/css", include_str!("assets/style.css")),
    ("/page.js", "text/javascript", include_str!("assets/page.js")),
    ("/dom.js", "text/javascript", include_str!("assets/dom.js")),
    ("/plots.js", "text/javascript", include_str!("assets/plots.js")),
];

const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

/// JSON, or why there is none.
type Answer = Result<String, String>;
type Question = (String, oneshot::Sender<Answer>);

/// Serves until a signal.
pub(in crate::cli) async fn serve(source: Pages, Args { port }: Args) -> Result<ExitCode> {
    let open = |port| listen((Ipv4Addr::LOCALHOST, port).into());
    let listener = port.map_or_else(|| open(DEFAULT_PORT).or_else(|_| open(0)), open);
    let listener =
        listener.map_err(|it| BadInput(format!("--port: {}; 0 takes a free one", it.detail)))?;
    let mut stop = StopSignals::new()?.with_hangup()?;
    println!("the page is at http://{}/ until Ctrl-C", listener.local_addr()?);
    print::flush_stdout()?;
    let (sender, questions) = mpsc::channel(1);
    let pages = serve_pages(listener, move |request| {
        let (request, sender) = (request.into_parts().0, sender.clone());
        async move {
            let mut response = respond(request, sender).await;
            for (name, value) in HEADERS {
                response.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            response
        }
    });
    tokio::select! {
        never = pages => match never {},
        () = answer_in_turn(source, questions) => {}
        () = stop.wait_for_signal() => {}
    }
    Ok(ExitCode::SUCCESS)
}

async fn respond(request: Parts, questions: mpsc::Sender<Question>) -> Response<Full<Bytes>> {
    let refuse =
        |status, why: &str| build_response(status, "text/plain; charset=utf-8", format!("{why}\n"));
    if !request.headers.get(HOST).and_then(|it| it.to_str().ok()).is_some_and(is_loopback) {
        return refuse(StatusCode::FORBIDDEN, "open this page as localhost or 127.0.0.1");
    }
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return refuse(StatusCode::METHOD_NOT_ALLOWED, "this page is read-only");
    }
    let path = request.uri.path();
    if let Some((_, kind, text)) = FILES.iter().find(|it| it.0 == path) {
        return build_response(StatusCode::OK, kind, (*text).to_owned());
    }
    // The name becomes a part of a path on the API server.
    let is_name =
        |name: &&str| name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_/".contains(&it));
    let Some(name) = path.strip_prefix(DATA_PATH).filter(is_name) else {
        return refuse(StatusCode::NOT_FOUND, "there is no such page");
    };
    let (sender, answer) = oneshot::channel();
    // If the question is lost, so is its answer.
    let _ = questions.send((name.to_owned(), sender)).await;
    match answer.await.unwrap_or_else(|_| Err("the server is stopping".to_owned())) {
        Ok(json) => build_response(StatusCode::OK, "application/json", json),
        Err(why) => refuse(StatusCode::SERVICE_UNAVAILABLE, &why),
    }
}

/// Any web site could read the page by pointing its own name at 127.0.0.1. The port is not checked, because a
/// tunnel may have another one.
fn is_loopback(host: &str) -> bool {
    let name =
        host.rsplit_once(':').filter(|it| it.1.parse::<u16>().is_ok()).map_or(host, |it| it.0);
    ["localhost", "127.0.0.1", "[::1]"].iter().any(|it| it.eq_ignore_ascii_case(name))
}

async fn answer_in_turn(mut source: Pages, mut questions: mpsc::Receiver<Question>) {
    let mut recent = BTreeMap::<String, (Moment, Answer)>::new();
    while let Some((name, sender)) = questions.recv().await {
        recent.retain(|_, it| Clock.monotonic().since(it.0) < REUSE_TIME);
        if !recent.contains_key(&name) {
            let answer = tokio::time::timeout(READ_TIMEOUT, read(&mut source, &name)).await;
            let answer = answer.context("the cluster cannot be read in time").flatten();
            recent
                .insert(name.clone(), (Clock.monotonic(), answer.map_err(|it| format!("{it:#}"))));
        }
        // The browser may have left.
        let _ = sender.send(recent[&name].1.clone());
    }
}

async fn read(source: &mut Pages, name: &str) -> Result<String> {
    Ok(match name {
        "" => serde_json::to_string(&source.list().await?)?,
        name => serde_json::to_string(&source.read(name).await?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn only_names_that_nobody_else_can_have_count_as_loopback() {
        for host in ["localhost", "LocalHost:80", "127.0.0.1:2390", "[::1]", "[::1]:1"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in
            ["", "localhost.example", "127.0.0.1.example:80", "localhost:80@example", "0.0.0.0"]
        {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
