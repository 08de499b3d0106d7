//! A small S3 server for what no real one does on demand, such as refusing one kind of request. It
//! has no `DeleteObjects`, and answers a range with the status 200, as rclone does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Router;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;

use super::support::{Backups, S3_CREDENTIALS, serve};

pub type Objects = BTreeMap<String, Bytes>;
/// May change a request, or answer it instead of the server.
pub type Quirk = fn(&mut Parts, &Objects) -> Option<Response>;

pub struct Bucket {
    pub objects: Mutex<Objects>,
    pub quirk: Mutex<Quirk>,
    /// The path of each GET.
    pub reads: Mutex<Vec<String>>,
}

impl Bucket {
    /// Also returns the backups at `s3://b/etcd`, and the server's address.
    pub async fn start(quirk: Quirk) -> (Arc<Bucket>, Backups, String) {
        let (objects, reads) = Default::default();
        let bucket = Arc::new(Bucket { objects, quirk: Mutex::new(quirk), reads });
        let served = Arc::clone(&bucket);
        let respond = move |mut request: Parts, body: Bytes| {
            let mut objects = served.objects.lock();
            served
                .reads
                .lock()
                .extend((request.method == "GET").then(|| request.uri.path().into()));
            let special = served.quirk.lock()(&mut request, &objects);
            std::future::ready(special.unwrap_or_else(|| answer(&request, body, &mut objects)))
        };
        let address = serve(Router::new().fallback(respond)).await;
        (bucket, Backups::in_bucket("s3://b/etcd", &address, S3_CREDENTIALS), address)
    }

    pub fn count(&self, folder: &str) -> usize {
        count(&self.objects.lock(), folder)
    }
}

pub fn count(objects: &Objects, folder: &str) -> usize {
    objects.keys().filter(|it| it.contains(&format!("/{folder}/"))).count()
}

pub fn refusal(status: u16, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (StatusCode::from_u16(status).unwrap(), body).into_response()
}

fn answer(request: &Parts, body: Bytes, objects: &mut Objects) -> Response {
    let key = request.uri.path().strip_prefix("/b/").unwrap_or_default();
    match (request.method.as_str(), objects.get(key).cloned()) {
        ("PUT", Some(_)) if request.headers.contains_key("if-none-match") => {
            refusal(412, "PreconditionFailed", "")
        }
        ("PUT", _) => {
            objects.insert(key.to_owned(), body);
            [("etag", "1")].into_response()
        }
        ("DELETE", _) => {
            objects.remove(key);
            StatusCode::NO_CONTENT.into_response()
        }
        ("GET", _) if key.is_empty() => list(request, objects).into_response(),
        ("GET" | "HEAD", Some(content)) => {
            let Some(range) = request.headers.get("range") else { return content.into_response() };
            let (first, last) = range.to_str().unwrap()["bytes=".len()..].split_once('-').unwrap();
            let header = [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
            let [first, last] = [first, last].map(|it| it.parse::<usize>().unwrap());
            (header, content.slice(first..=last)).into_response()
        }
        _ => refusal(404, "NoSuchKey", ""),
    }
}

fn list(request: &Parts, objects: &Objects) -> String {
    let query = Query::<BTreeMap<String, String>>::try_from_uri(&request.uri).unwrap();
    let prefix = &query["prefix"];
    let entry = |(key, content): (&String, &Bytes)| {
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((folder, _)) if query.contains_key("delimiter") => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            _ => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size>\
                 <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                content.len()
            ),
        })
    };
    let entries: BTreeSet<_> = objects.iter().filter_map(entry).collect();
    let entries: Vec<_> = entries.into_iter().collect();
    format!("\u{feff}<ListBucketResult>\n  {}\n</ListBucketResult>", entries.join("\n  "))
}
