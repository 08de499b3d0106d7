//! Reads the cluster file, the YAML file in which the user describes a cluster, and fills in its
//! defaults.

pub mod last_spec;
pub mod null_fields;
pub(crate) mod watcher;

use std::fs::File;
use std::io::{Read, stdin};
use std::path::{Path, PathBuf};

use quorate_cluster::spec::{self, EtcdCluster};
use quorate_cluster::text::{self, MAX_FILE_BYTES};
use quorate_cluster::{Delays, Wanted};
use sha1::{Digest, Sha1};

use crate::home::RecordFile;
use crate::paths::real_path;
use crate::{BadInput, RunError, network};

/// The name of the default cluster, which `quorate up` runs without a cluster file: three nodes on
/// loopback.
pub const DEFAULT_CLUSTER_NAME: &str = "local";

/// Reads the bytes of a cluster file; `-` is standard input.
///
/// At most one byte more than the allowed size is read. The parser then refuses the file as too
/// large, and a user who names a huge file or a device by mistake does not fill the memory.
fn read_bytes(path: &Path) -> std::io::Result<Vec<u8>> {
    let limit = MAX_FILE_BYTES as u64 + 1;
    let mut bytes = Vec::new();
    if path == Path::new("-") {
        stdin().take(limit).read_to_end(&mut bytes)?;
    } else {
        File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Reads the bytes of a file, up to one more than a cluster file may have; `-` is standard input.
///
/// # Errors
///
/// The file cannot be read. The error names it.
pub fn read_file(path: &Path) -> Result<Vec<u8>, BadInput> {
    read_bytes(path)
        .map_err(|error| BadInput(format!("{}: cannot be read ({error})", path.display())))
}

/// A short text that changes with a file's content. It detects edits, and is no protection against forgery.
pub fn digest(content: &[u8]) -> String {
    Sha1::digest(content).iter().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"))
}

/// Whether a cluster file can be read more than once. A pipe, as in `up -f <(make-spec)`, cannot.
pub fn is_rereadable(path: &Path) -> bool {
    let is_special = std::fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    !is_special && path != Path::new("-")
}

/// The [`digest`] of what a cluster file holds now; `None` if it cannot be read, or not a second time.
pub fn read_digest(path: &Path) -> Option<String> {
    let bytes = is_rereadable(path).then(|| read_bytes(path))?.ok()?;
    Some(digest(&bytes))
}

/// The absolute path of a file, so that paths which were given in different directories can be
/// compared. Symbolic links in the path of its directory are resolved. If the file itself is a
/// symbolic link, the path of the link is returned, because the link may later point to a newer
/// version of the file.
pub fn canonical_file_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (path.parent(), path.file_name()) {
        (Some(folder), Some(name)) => real_path(folder).join(name),
        _ => path,
    }
}

/// The cluster file that a spec was read from: the path as the user wrote it, and the text that was
/// read. Error messages use both to name the file and the line of a wrong field.
#[derive(Clone, Copy, Debug)]
pub struct SpecSource<'a> {
    /// The path as the user wrote it.
    pub path: &'a Path,
    /// What was read from it.
    pub text: &'a str,
}

impl SpecSource<'_> {
    /// The error for an invalid spec. It is one line, which also names the file and the position in
    /// it, unless `source` is `None`.
    pub fn spec_error(source: Option<SpecSource<'_>>, error: spec::SpecError) -> RunError {
        let text = match source {
            Some(SpecSource { path, text }) => {
                error.in_file(&path.display().to_string(), text).to_string()
            }
            None => format!("quorate up: {error}"),
        };
        BadInput(text).into()
    }
}

/// A spec, and the cluster file that it was read from. The default cluster has no file, so its
/// `file` is `None` and its `text` is empty.
pub struct LoadedSpec<'a> {
    /// The spec as it is written.
    pub spec: EtcdCluster,
    file: Option<&'a Path>,
    text: String,
}

impl LoadedSpec<'_> {
    /// The cluster file. `None` for the default cluster.
    pub fn source(&self) -> Option<SpecSource<'_>> {
        self.file.map(|path| SpecSource { path, text: &self.text })
    }
}

/// Reads the spec in a cluster file (`-` is standard input). If `file` is `None`, returns the spec
/// of the default cluster.
///
/// # Errors
///
/// The file cannot be read, or [`parse_spec`] refuses it.
pub fn read_spec(file: Option<&Path>) -> Result<LoadedSpec<'_>, RunError> {
    let Some(path) = file else {
        let spec = spec::default_local_cluster(DEFAULT_CLUSTER_NAME);
        return Ok(LoadedSpec { spec, file: None, text: String::new() });
    };

    let name = path.display();
    let bytes = read_bytes(path).map_err(|error| {
        BadInput(format!("{name}: cannot be read ({error}); give a file that holds an EtcdCluster"))
    })?;
    let (spec, text) = parse_spec(bytes, path)?;
    Ok(LoadedSpec { spec, file, text })
}

/// Parses the bytes of a cluster file. Returns the spec and the decoded text. `path` is only used
/// in error messages.
///
/// # Errors
///
/// [`RunError::BadInput`] if the bytes are no text, or no valid `EtcdCluster`.
pub fn parse_spec(bytes: Vec<u8>, path: &Path) -> Result<(EtcdCluster, String), RunError> {
    let name = path.display().to_string();
    let text = text::decode_text(&bytes).map_err(|error| BadInput(format!("{name}: {error}")))?;
    let spec =
        spec::parse_cluster_file(&text, &name).map_err(|error| BadInput(error.to_string()))?;
    Ok((spec, text))
}

/// Fills in the defaults of a spec, which gives the desired state of the cluster. Also returns the
/// content that `cluster.json` must have for it. Nothing is written to disk.
///
/// `recorded` is the present content of `cluster.json`. It contains the ports of nodes for which
/// the spec gives no addresses. These nodes keep their ports, and new ones get free ports.
///
/// # Errors
///
/// The spec is invalid or changes the cluster's name or token, or no ports can be chosen.
pub fn resolve_spec(
    spec: &EtcdCluster,
    source: Option<SpecSource<'_>>,
    recorded: Option<&RecordFile>,
) -> Result<(Wanted, RecordFile), RunError> {
    if let Some(recorded) = recorded {
        spec::check_same_cluster(&recorded.name, &recorded.token, spec)
            .map_err(|error| SpecSource::spec_error(source, error))?;
    }

    let mut ports = recorded.map_or_default(|recorded| recorded.ports.clone());
    if spec.needs_ports() {
        network::allocate_ports(&mut ports, spec.node_names())?;
    }

    let mut wanted = spec.resolve(&ports).map_err(|error| SpecSource::spec_error(source, error))?;
    wanted.delays = read_delays().map_err(|error| BadInput(error.to_string()))?;
    wanted.follow_default_quota(&spec.spec, recorded.and_then(RecordFile::default_quota_bytes));
    wanted.is_restored |= recorded.is_some_and(|recorded| recorded.recovery.is_some());

    let mut record_file =
        recorded.cloned().unwrap_or_else(|| RecordFile::new(&wanted.name, &wanted.token));
    record_file.ports = ports;
    Ok((wanted, record_file))
}

/// The delays of this process. Tests shorten them with `QUORATE_TEST_DELAYS`, as in
/// `{"foreignMemberStartMs": 8000}`.
///
/// # Errors
///
/// The variable is set and is not valid.
pub fn read_delays() -> Result<Delays, spec::SpecError> {
    const VARIABLE: &str = "QUORATE_TEST_DELAYS";

    let Ok(json) = std::env::var(VARIABLE) else { return Ok(Delays::default()) };
    serde_json::from_str(&json)
        .map_err(|error| spec::SpecError::at(VARIABLE, error.to_string(), "unset this variable"))
}

/// Checks the addresses of a cluster that runs on this machine alone. Callers make this check
/// before they connect to any of them.
///
/// # Errors
///
/// A node has an address of another machine, or the spec has `hosts`.
pub fn refuse_remote_addresses(
    spec: &EtcdCluster,
    wanted: &Wanted,
    source: Option<SpecSource<'_>>,
) -> Result<(), RunError> {
    let error = match network::first_remote_node(wanted) {
        Some((node, address)) => spec::remote_address_error(spec, node, &address),
        None if spec.spec.hosts.is_some() => spec::SpecError::at(
            "spec.hosts",
            "this is for a cluster on several hosts",
            "leave it out",
        ),
        None => return Ok(()),
    };
    Err(SpecSource::spec_error(source, error))
}
