//! The command `quorate snapshot save`, which downloads a snapshot from a member.
//!
//! The download goes to a temporary file, which gets its name only when it is checked and durable.
//! A failure therefore never damages an earlier backup with the same name.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::join_all;
use quorate_client::{Client, ClientError, Status};
use quorate_cluster::{Role, parse_duration_nanos};
use quorate_io::StopSignals;
use tempfile::NamedTempFile;

use super::input::{InputFile, progress_bar};
use super::status::{CHECK_PASSES, CheckedFile, check_file};
use crate::access::{Cluster, Intent, Members, Selector};
use crate::cli::BadInput;
use crate::cli::cluster_args::{ClusterArg, KubeadmArg, select_endpoints};
use crate::cli::cluster_command::ClusterCommand;
use crate::cli::given_options::GivenOptions;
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
#[command(mut_arg("file", |it| it.value_name("CLUSTER-FILE")))]
#[command(mut_arg("home", |it| it.help("The home of a cluster of `quorate up`; names the cluster instead of --endpoints")))]
pub(super) struct Args {
    #[command(flatten)]
    given: GivenOptions,
    /// Client URLs of members. The one with the newest data sends the snapshot
    #[arg(long, value_name = "URL,...", value_delimiter = ',', env = "ETCDCTL_ENDPOINTS")]
    #[arg(default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArg,
    #[command(flatten)]
    kubeadm: KubeadmArg,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    user: UserArgs,
}

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Choice {
    /// The file to write
    #[arg(value_name = "FILE")]
    snapshot: PathBuf,
    /// How long to wait for the first answer of a member
    #[arg(long, value_name = "TIME", env = "ETCDCTL_DIAL_TIMEOUT", value_parser = parse_timeout)]
    #[arg(default_value = "5s")]
    dial_timeout: Duration,
    /// How long the download may take [default: no limit]
    #[arg(long, value_name = "TIME", env = "ETCDCTL_COMMAND_TIMEOUT", value_parser = parse_timeout)]
    command_timeout: Option<Duration>,
}

pub(in crate::cli) fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let nanos = parse_duration_nanos(text).and_then(|it| u64::try_from(it).ok());
    nanos.filter(|it| *it > 0).map(Duration::from_nanos).ok_or("write a time such as 30s or 5m")
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let Some(selector) = args.kubeadm.to_selector(args.given.contains("endpoints"))? {
        return args.choice.run_on(selector);
    }
    // clap would take the variable for a conflict with the options that are meant to override it.
    let selector = match (args.cluster.is_given(), args.given.contains("endpoints")) {
        (true, true) => bail!(BadInput("give either --endpoints, or --home or --file".to_owned())),
        (true, false) => Selector::Home(args.cluster.to_home(), args.user.credentials()?),
        (false, _) => select_endpoints(&args.endpoints, &args.tls, &args.user)?,
    };
    args.choice.run_on(selector)
}

impl ClusterCommand for Choice {
    fn intent(&self) -> Intent {
        Intent::Read
    }

    async fn carry_out(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut signals = StopSignals::new()?;
        let mut partial = create_partial_file(&self.snapshot)?;
        let save = async {
            let members = cluster.members(self.dial_timeout).await?;
            let Candidate { name, url, .. } = choose_member(&members, cluster.name()).await?;
            let client = members.client.with_timeout(SILENCE_TIMEOUT);
            let limit = self.command_timeout.unwrap_or(Duration::MAX);
            let too_slow = |_| anyhow!("the download took longer than --command-timeout");
            tokio::time::timeout(limit, download(client, url, partial.as_file_mut()))
                .await
                .map_err(too_slow)?
                .map_err(|it| anyhow!(describe_failure(it)))?;
            Ok((name.to_owned(), check_download(partial.path()).await?))
        };
        let saved = tokio::select! {
            saved = save => saved,
            () = signals.wait_for_signal() => Err(anyhow!("interrupted")),
        };
        let path = self.snapshot.display();
        let context = || format!("cannot save {path}");
        let (member, CheckedFile { summary, key_count, .. }) = saved.with_context(context)?;
        persist(partial, &self.snapshot).with_context(context)?;
        println!(
            "Saved revision {} from {member} to {path} (keys: {key_count}, leases: {}, {}).",
            summary.revision,
            summary.leases.len(),
            human_bytes(summary.database_bytes)
        );
        Ok(ExitCode::SUCCESS)
    }

    fn run_on(self, selector: impl Into<Selector>) -> anyhow::Result<ExitCode> {
        super::build_runtime()?.block_on(Box::pin(self.open_and_carry_out(selector.into())))
    }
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

/// A member that answers.
#[derive(Clone)]
struct Candidate<'a> {
    name: &'a str,
    url: &'a str,
    status: Status,
}

/// The member that has applied the most entries. `cluster` is its name, if more than endpoints is known.
async fn choose_member<'a>(
    members: &'a Members,
    cluster: Option<&str>,
) -> anyhow::Result<Candidate<'a>> {
    let answers = join_all(members.endpoints.iter().map(async |it| {
        let (name, url) = (it.name.as_str(), it.url.as_ref().map_err(|why| anyhow!("{why}"))?);
        let status = members.client.status(url).await?;
        ensure!(
            members.cluster.is_none_or(|it| it == status.cluster),
            "another cluster answers at {url}"
        );
        Ok(Candidate { name, url, status })
    }));
    let (mut candidates, mut failures) = (Vec::new(), Vec::<anyhow::Error>::new());
    for answer in answers.await {
        match answer {
            Ok(candidate) => candidates.push(candidate),
            Err(error) => failures.push(error),
        }
    }
    // A learner of etcd refuses to send a snapshot.
    let has_voter =
        candidates.iter().any(|it| it.status.role == Role::Voter && it.status.leader.is_some());
    let able = candidates.iter().filter(|it| !has_voter || it.status.role == Role::Voter);
    let Some(newest) = able.max_by_key(|it| (it.status.applied_index, it.status.leader.is_some()))
    else {
        if let Some(position) = failures.iter().position(is_unauthorized) {
            bail!(describe_failure(failures.swap_remove(position)));
        }
        let failures = failures.into_iter().map(describe_failure).collect::<Vec<_>>().join("; ");
        match cluster {
            Some(name) => {
                bail!("no member of {name} answers: {failures}; check the cluster's status")
            }
            None => bail!(
                "no member at --endpoints answers: {failures}; name a cluster of `quorate up` with --home \
                 or -f, or use `kubectl quorate snapshot save`"
            ),
        }
    };
    let name = newest.name;
    if let Some(other) = candidates.iter().find(|it| it.status.cluster != newest.status.cluster) {
        bail!(BadInput(format!(
            "--endpoints: {name} and {} are of different clusters; name only one",
            other.name
        )));
    }
    if newest.status.leader.is_none() {
        eprintln!("warning: {name} has no leader, so its snapshot may lack the last writes");
    }
    Ok(newest.clone())
}

fn is_unauthorized(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(ClientError::is_unauthorized)
}

/// An error with only its last cause, because those in between repeat it in tonic's terms.
fn describe_failure(error: anyhow::Error) -> String {
    if is_unauthorized(&error) {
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
