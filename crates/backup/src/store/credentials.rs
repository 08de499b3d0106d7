//! Reads the credentials of a store, and keeps them out of messages.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::{Path, PathBuf};

use quorate_cluster::text::{MAX_FILE_BYTES, decode_text};

use super::options::{Location, Service, StoreOptions};
use crate::setting::{CLOUD_IDENTITY, CREDENTIALS, STORE, credentials_source, only_with_flags};
use crate::{BackupError, Result};

/// Shorter values are no real secrets, and would be found in ordinary words.
const MIN_SECRET_BYTES: usize = 6;

/// The variables of one service, such as `AWS_ACCESS_KEY_ID`. None of them is empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(super) fn read(options: &StoreOptions) -> Result<Variables> {
        let Location::Bucket { service, .. } = options.location else {
            return Ok(Variables::default());
        };
        let prefix = match service {
            Service::S3 => "AWS_",
            Service::Gcs => "GOOGLE_",
            Service::Azure => "AZURE_",
        };
        let is_used = |name: &str, value: &str| name.starts_with(prefix) && !value.is_empty();
        let file = options.credentials_file.as_deref();
        let in_file = file.map(|it| read_credentials(it, prefix)).transpose();
        let in_file = in_file.map_err(invalid_credentials)?;
        let mut variables = Variables(in_file.unwrap_or_default());
        variables.0.retain(|name, value| is_used(name, value));
        // A pod's identity is in its environment, also if a file has further settings.
        let uses_identity =
            options.uses_cloud_identity && variables.require_credentials(service).is_err();
        for (name, value) in std::env::vars_os().filter(|_| file.is_none() || uses_identity) {
            let variable = name.to_str().zip(value.to_str().map(str::trim));
            if let Some(variable) = variable.filter(|it| is_used(it.0, it.1)) {
                variables.set_default(variable);
            }
        }
        let region = variables.0.get("AWS_REGION").or(variables.0.get("AWS_DEFAULT_REGION"));
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._:".contains(it);
        if options.region.is_none() && region.is_some_and(|it| !it.chars().all(is_allowed)) {
            return Err(invalid_credentials(format!(
                "the region in {CREDENTIALS} or AWS_REGION is not valid; write a name such as \
                 eu-central-1"
            )));
        }
        Ok(variables)
    }

    /// Sets a variable unless it has a value.
    pub(super) fn set_default(&mut self, (name, value): (&str, &str)) {
        self.0.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(super) fn endpoint(&self) -> Option<&str> {
        let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AZURE_STORAGE_ENDPOINT"];
        names.iter().find_map(|it| self.0.get(*it)).map(String::as_str)
    }

    /// Fails if `object_store` would ask the metadata service for credentials.
    ///
    /// Source: the function `build` of its three builders.
    pub(super) fn require_credentials(&self, service: Service) -> Result<()> {
        let choices: &[&[&str]] = match service {
            Service::S3 => &[&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]],
            Service::Gcs => &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]],
            Service::Azure => &[
                &["AZURE_STORAGE_ACCOUNT_KEY"],
                &["AZURE_STORAGE_SAS_TOKEN"],
                &["AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET", "AZURE_TENANT_ID"],
            ],
        };
        if choices.iter().any(|names| names.iter().all(|it| self.0.contains_key(*it))) {
            return Ok(());
        }
        Err(invalid_credentials(format!(
            "{STORE} has no credentials; set {} in {}{CREDENTIALS}, or add {CLOUD_IDENTITY} to use \
             the role of this machine or pod",
            choices[0].join(" and "),
            only_with_flags("the environment or in the file of ")
        )))
    }

    pub(super) fn redact(&self, text: &str) -> String {
        let secrets = self.iter().filter(|(name, value)| {
            value.len() >= MIN_SECRET_BYTES
                && ["KEY", "SECRET", "TOKEN"].iter().any(|it| name.contains(it))
        });
        secrets.fold(text.to_owned(), |text, (name, it)| text.replace(it, &format!("${name}")))
    }
}

fn invalid_credentials(what: impl Display) -> BackupError {
    BackupError::Invalid(format!("{what}{}", credentials_source()))
}

/// Reads a file of credentials, or a directory such as a mounted Secret. There, a file whose name
/// begins with `prefix` has the value of that variable.
fn read_credentials(path: &Path, prefix: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for file in files_at(CREDENTIALS.name(), path)? {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let text = read_text_file(CREDENTIALS.name(), &file)?;
        if file != path && name.starts_with(prefix) && !text.trim_start().starts_with('{') {
            variables.insert(name.into_owned(), text.trim().to_owned());
            continue;
        }
        match parse(&text) {
            Ok(found) => variables.extend(found),
            // A Secret may also have keys for other programs.
            Err(_) if file != path => {}
            Err(what) => {
                return Err(BackupError::Invalid(format!(
                    "{CREDENTIALS} {}: {what}",
                    path.display()
                )));
            }
        }
    }
    Ok(variables)
}

/// The file at `path`, or the files in that directory by their names, without hidden ones.
pub(crate) fn files_at(setting: &str, path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let list = || -> io::Result<Vec<_>> { path.read_dir()?.map(|it| Ok(it?.path())).collect() };
    let unlisted = |it| BackupError::Invalid(format!("{setting} {}: {it}", path.display()));
    let mut files = list().map_err(unlisted)?;
    let is_hidden = |it: &OsStr| it.as_encoded_bytes().starts_with(b".");
    files.retain(|it| it.is_file() && !it.file_name().is_some_and(is_hidden));
    files.sort();
    Ok(files)
}

/// Reads lines of `NAME=VALUE`, an AWS credentials file with one profile, or the JSON key of a
/// Google service account. Errors do not quote the text.
fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    if text.trim_start().starts_with('{') {
        return Ok([("GOOGLE_SERVICE_ACCOUNT_KEY".to_owned(), text.to_owned())].into());
    }
    let mut variables = BTreeMap::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with(['#', ';', '[']) {
            continue;
        }
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let (name, value) = pair.ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
        let value = value.trim();
        let quoted = |mark| Some(value.strip_prefix(mark)?.split_once(mark)?.0);
        let bare = value.split_once(" #").map_or(value, |it| it.0.trim_end());
        let value = quoted('"').or_else(|| quoted('\'')).unwrap_or(bare);
        if value.contains(char::is_control) {
            return Err(format!("line {number} has a control character; remove it"));
        }
        if variables.insert(name.trim().to_ascii_uppercase(), value.to_owned()).is_some() {
            return Err(format!("line {number} sets a name again; keep one set of credentials"));
        }
    }
    // In a profile, only the names of the credentials begin with `aws_`.
    for name in ["REGION", "ENDPOINT_URL"] {
        if let Some(value) = variables.remove(name) {
            variables.entry(format!("AWS_{name}")).or_insert(value);
        }
    }
    Ok(variables)
}

/// Reads a file of at most [`MAX_FILE_BYTES`]. `setting` names it in errors.
pub(crate) fn read_text_file(setting: &str, path: &Path) -> Result<String> {
    let invalid =
        |what: String| BackupError::Invalid(format!("{setting} {}: {what}", path.display()));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|it| it.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|it| invalid(it.to_string()))?;
    let text = decode_text(&bytes).map_err(|it| invalid(it.to_string()))?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
