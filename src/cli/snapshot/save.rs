//! The command `quorate snapshot save`, which downloads a snapshot from a member.
//!
//! The download goes to a temporary file, which gets its name only when it is checked and durable.
//! A failure therefore never damages an earlier backup with the same name.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::join_all;
use quorate_client::{Client, ClientError};
use quorate_cluster::parse_duration_nanos;
use quorate_io::StopSignals;
use tempfile::NamedTempFile;

use super::input::{InputFile, progress_bar};
use super::status::{CHECK_PASSES, CheckedFile, check_file};
use crate::cli::BadInput;
use crate::cli::inspect::human_bytes;
use crate::cli::tls_args::TlsArgs;
use crate::cli::user_args::UserArgs;

/// How long a member may send nothing. Quorate's engine reads all its data before the first piece.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Download a snapshot from a running member
///
/// Works with Quorate and with etcd, also without a quorum. The file is checked before it replaces
/// one with the same name, and only its owner can read it.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The file to write
    file: PathBuf,
    /// Client URLs of members. The one with the newest data sends the snapshot
    #[arg(long, value_name = "URL,...", value_delimiter = ',', env = "ETCDCTL_ENDPOINTS")]
    #[arg(default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// How long to wait for the first answer of a member
    #[arg(long, value_name = "TIME", env = "ETCDCTL_DIAL_TIMEOUT", value_parser = parse_timeout)]
    #[arg(default_value = "5s")]
    dial_timeout: Duration,
    /// How long the download may take [default: no limit]
    #[arg(long, value_name = "TIME", env = "ETCDCTL_COMMAND_TIMEOUT", value_parser = parse_timeout)]
    command_timeout: Option<Duration>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    user: UserArgs,
}

pub(in crate::cli) fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let nanos = parse_duration_nanos(text).and_then(|it| u64::try_from(it).ok());
    nanos.filter(|it| *it > 0).map(Duration::from_nanos).ok_or("write a time such as 30s or 5m")
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let endpoints = args.tls.endpoint_urls(&args.endpoints)?;
    let tls = args.tls.load()?;
    let credentials = args.user.credentials()?;
    let client =
        |timeout| Client::with_tls(timeout, tls.clone()).with_credentials(credentials.clone());
    let mut signals = StopSignals::new()?;
    let mut partial = create_partial_file(&args.file)?;
    let save = async {
        let endpoint = choose_endpoint(&client(args.dial_timeout), &endpoints).await?;
        let limit = args.command_timeout.unwrap_or(Duration::MAX);
        let download = download(client(SILENCE_TIMEOUT), endpoint, partial.as_file_mut());
        let too_slow = |_| anyhow!("the download took longer than --command-timeout");
        tokio::time::timeout(limit, download)
            .await
            .map_err(too_slow)?
            .map_err(|it| anyhow!(describe_failure(it)))?;
        Ok((endpoint, check_download(partial.path()).await?))
    };
    let saved = tokio::select! {
        saved = save => saved,
        () = signals.wait_for_signal() => Err(anyhow!("interrupted")),
    };
    let path = args.file.display();
    let context = || format!("cannot save {path}");
    let (endpoint, CheckedFile { summary, key_count, .. }) = saved.with_context(context)?;
    persist(partial, &args.file).with_context(context)?;
    println!(
        "Saved revision {} from {endpoint} to {path} (keys: {key_count}, leases: {}, {}).",
        summary.revision,
        summary.leases.len(),
        human_bytes(summary.database_bytes)
    );
    Ok(())
}

pub(crate) fn create_partial_file(target: &Path) -> Result<NamedTempFile, BadInput> {
    let path = target.display().to_string();
    // The rename would replace a device or a link such as /dev/stdout instead of writing to it.
    if path == "-" || path.ends_with('/') || target.symlink_metadata().is_ok_and(|it| !it.is_file())
    {
        return Err(BadInput(format!("{path} is not a regular file; name one, such as backup.db")));
    }
    let dir = parent_dir(target);
    if !dir.is_dir() {
        return Err(BadInput(format!("there is no directory {}; create it first", dir.display())));
    }
    let created = tempfile::Builder::new().prefix("snapshot-").suffix(".part").tempfile_in(dir);
    created.map_err(|it| {
        BadInput(format!("cannot write to the directory {}: {}", dir.display(), it.kind()))
    })
}

pub(super) fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The endpoint of the member that has applied the most entries.
async fn choose_endpoint<'a>(client: &Client, endpoints: &'a [String]) -> anyhow::Result<&'a str> {
    let statuses = join_all(endpoints.iter().map(|it| client.status(it))).await;
    let (mut answers, mut failures) = (Vec::new(), Vec::new());
    for (endpoint, status) in endpoints.iter().zip(statuses) {
        match status {
            Ok(status) => answers.push((endpoint, status)),
            Err(error) => failures.push(error),
        }
    }
    let newest = answers.iter().max_by_key(|(_, it)| (it.applied_index, it.leader.is_some()));
    let Some((endpoint, status)) = newest else {
        if let Some(position) = failures.iter().position(ClientError::is_unauthorized) {
            bail!(describe_failure(failures.swap_remove(position).into()));
        }
        let failures: Vec<_> = failures.into_iter().map(|it| describe_failure(it.into())).collect();
        bail!("no member at --endpoints answers: {}", failures.join("; "));
    };
    if let Some((other, _)) = answers.iter().find(|(_, it)| it.cluster != status.cluster) {
        bail!(BadInput(format!(
            "--endpoints: {endpoint} and {other} are of different clusters; name only one"
        )));
    }
    if status.leader.is_none() {
        eprintln!("warning: {endpoint} has no leader, so its snapshot may lack the last writes");
    }
    Ok(endpoint)
}

/// An error with only its last cause, because those in between repeat it in tonic's terms.
fn describe_failure(error: anyhow::Error) -> String {
    if error.downcast_ref().is_some_and(ClientError::is_unauthorized) {
        return format!("{error}; give --user with the role root, and that user's password");
    }
    match error.source() {
        Some(_) => format!("{error}: {}", error.root_cause()),
        None => error.to_string(),
    }
}

pub(in crate::cli) async fn download(
    client: Client,
    endpoint: &str,
    file: &mut File,
) -> anyhow::Result<()> {
    // The first piece tells the real length.
    let bar = progress_bar("saving", u64::MAX);
    bar.tick();
    let mut download = client.snapshot(endpoint).await?;
    while let Some(piece) = download.next_piece().await? {
        file.write_all(&piece.blob)?;
        bar.inc(piece.blob.len() as u64);
        bar.set_length(bar.position().saturating_add(piece.remaining_bytes));
    }
    Ok(())
}

pub(in crate::cli) async fn check_download(path: &Path) -> anyhow::Result<CheckedFile> {
    let file = InputFile::open(path, "checking", CHECK_PASSES)?;
    file.fail_after_stop_signal()?;
    let checked = tokio::task::spawn_blocking(|| check_file(file)).await??;
    ensure!(checked.has_checksum, "the download ended before its checksum");
    Ok(checked)
}

pub(crate) fn persist(partial: NamedTempFile, target: &Path) -> std::io::Result<()> {
    partial.as_file().sync_all()?;
    partial.persist(target)?;
    File::open(parent_dir(target))?.sync_all()
}
