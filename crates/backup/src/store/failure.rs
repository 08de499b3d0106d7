//! Turns a failed request into a sentence with the server's own answer and what to check.

use object_store::Error;
use quorate_cluster::root_cause;
use serde_json::Value;

use super::{Location, Service, Store};
use crate::BackupError;
use crate::setting::{CA, ENDPOINT, REGION, STORE, credentials_source};

impl Store {
    /// Uses only the status, the code and the message of an answer, because the rest of its body can
    /// repeat the request with its access key and session token.
    pub(super) fn error(
        &self,
        action: &str,
        name: &str,
        error: &dyn std::error::Error,
    ) -> BackupError {
        let redact = |text: &str| self.client.lock().0.redact(text);
        let mut cause = root_cause(error);
        let mut hint = match self.location() {
            Location::Path(_) => "check the permissions and the free space".to_owned(),
            Location::Bucket { .. } if cause.contains("certificate") => format!("check {CA}"),
            Location::Bucket { service: Service::S3, .. } => {
                format!("check {ENDPOINT}, {REGION} and the network")
            }
            Location::Bucket { .. } => format!("check {ENDPOINT} and the network"),
        };
        if let Some((_, answer)) = cause.split_once("status code: ") {
            let (status, body) = answer.split_once(':').unwrap_or((answer, ""));
            let code = element(body, "Code").unwrap_or_default();
            hint = hint_for(status, code).unwrap_or(hint);
            let code = if code.is_empty() { String::new() } else { format!(" ({code:.64})") };
            let message = message(body).map(|it| format!(": {:.400}", redact(&it)));
            cause = format!("the server answers {status}{code}{}", message.unwrap_or_default());
        }
        let cause = redact(&cause);
        BackupError::Store(format!("cannot {action} {}/{name}: {cause}; {hint}", self.location()))
    }
}

fn hint_for(status: &str, code: &str) -> Option<String> {
    let credentials = || {
        let source = credentials_source();
        format!("check that the credentials are valid and may list, read, write and delete{source}")
    };
    let has = |words: &[&str]| words.iter().any(|it| code.contains(it));
    match status.get(..3)? {
        status if status == "507" || has(&["Quota", "StorageFull"]) => {
            Some("make room in the store, or shorten the retention".to_owned())
        }
        _ if has(&["TimeTooSkewed"]) => {
            Some("check the clocks of this machine and of the server".to_owned())
        }
        _ if has(&["Token", "User"]) => Some(credentials()),
        "401" | "403" => Some(credentials()),
        "404" => Some(format!("create the bucket or container, or correct {STORE} or {ENDPOINT}")),
        "501" => Some(
            "use a server that has conditional writes, ranges and multipart uploads".to_owned(),
        ),
        _ => None,
    }
}

/// The first line of the message in an error of a store (XML) or of a service for tokens (JSON).
/// Further lines have the ID of the request, or quote it.
fn message(body: &str) -> Option<String> {
    let text = if let Some(text) = element(body, "Details").or(element(body, "Message")) {
        quick_xml::escape::unescape(text).ok()?.into_owned()
    } else {
        let json: Value = serde_json::from_str(body).ok()?;
        json["error_description"].as_str().or(json["error"]["message"].as_str())?.to_owned()
    };
    Some(text.trim().lines().next()?.trim_end_matches('.').replace(char::is_control, " "))
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// The status 404 can also mean that the bucket or the user does not exist.
pub(super) fn is_object_missing(error: &Error) -> bool {
    let is_about_other =
        |code: &str| ["Bucket", "Container", "User"].iter().any(|it| code.contains(it));
    matches!(error, Error::NotFound { .. })
        && !element(&root_cause(error), "Code").is_some_and(is_about_other)
}
