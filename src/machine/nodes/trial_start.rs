//! Finds out whether an upstream etcd accepts a configuration, without the use of a member's data
//! or ports.
//!
//! etcd has no option for this: it checks its settings while it starts, some of them only after it
//! has opened its listeners. So it is started with these settings as a cluster of one member, in a
//! temporary directory and on Unix sockets instead of ports. Once it answers on a socket, it has
//! checked every setting. This takes a tenth of a second, measured with etcd 3.4 to 3.7.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_node::refusal::StartRefusal;
use quorate_node::upstream::{EtcdBinary, messages};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// An etcd that neither answers nor ends within this time counts as one that accepts the settings.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The CPU time after which the system ends the etcd, in case this process was killed and could not
/// end it.
const MAX_CPU_SECONDS: u64 = 30;

/// The file name of the peer socket, in etcd's working directory. It ends with `:0` because etcd
/// demands a port in every URL, also in one of a Unix socket.
const PEER_SOCKET: &str = "peers:0";
const CLIENT_SOCKET: &str = "clients:0";
/// An address that etcd advertises and nobody connects to, because the only member has no peers.
const UNUSED_URL: &str = "http://127.0.0.1:1";

/// The message with which this etcd refuses the extra settings of `config`. `None` if it accepts
/// them, or if the trial itself failed, for example because the disk is full.
///
/// # Errors
///
/// [`StartRefusal`] if the binary cannot be run, or is not an etcd that is supported.
pub async fn find_settings_refusal(
    binary: &Path,
    config: &NodeConfig,
) -> Result<Option<String>, StartRefusal> {
    let engine = EtcdBinary::new(binary).await?;
    let Some(refusal) = try_start(&engine, config).await? else { return Ok(None) };

    // If etcd also refuses to start without the extra settings, the reason is this machine and not
    // the settings.
    let plain = NodeConfig { extra: BTreeMap::new(), ..config.clone() };
    Ok(try_start(&engine, &plain).await?.is_none().then_some(refusal))
}

/// Starts etcd with the extra settings of `config`. Returns its last message if it ends by itself.
async fn try_start(
    engine: &EtcdBinary,
    config: &NodeConfig,
) -> Result<Option<String>, StartRefusal> {
    let config = NodeConfig {
        name: "trial".to_owned(),
        data_dir: "data".to_owned(),
        listen_peer_urls: vec![format!("unix://{PEER_SOCKET}")],
        listen_client_urls: vec![format!("unix://{CLIENT_SOCKET}")],
        initial_advertise_peer_urls: vec![UNUSED_URL.to_owned()],
        advertise_client_urls: vec![UNUSED_URL.to_owned()],
        initial_cluster: vec![("trial".to_owned(), UNUSED_URL.to_owned())],
        initial_cluster_state: InitialState::New,
        initial_cluster_token: "trial".to_owned(),
        // The members may have these ports.
        extra: config
            .extra
            .clone()
            .into_iter()
            .filter(|(name, _)| !name.starts_with("listen-"))
            .collect(),
    };

    let mut command = engine.command(&config)?;
    // An error here is one of the trial itself, such as a full disk, and says nothing about the
    // settings.
    Ok(run_until_answer(&mut command).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "the engine was not asked whether it takes the settings");
        None
    }))
}

/// Runs etcd until it answers, ends or has used up its time. Returns its last message if it has
/// ended.
async fn run_until_answer(command: &mut tokio::process::Command) -> io::Result<Option<String>> {
    let dir = tempfile::tempdir()?;
    let mut output = tempfile::tempfile()?;
    let mut child = command
        .current_dir(dir.path())
        .stdout(Stdio::null())
        .stderr(output.try_clone()?)
        .kill_on_drop(true)
        .spawn()?;

    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        let limit = Rlimit { current: Some(MAX_CPU_SECONDS), maximum: Some(MAX_CPU_SECONDS) };
        prlimit(Some(pid), Resource::Cpu, limit)?;
    }

    let socket = dir.path().join(PEER_SOCKET);
    let ended = async {
        loop {
            if child.try_wait()?.is_some() {
                return Ok::<_, io::Error>(true);
            }
            if probe_peer_socket(&socket).await.is_ok() {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let has_ended = timeout(ANSWER_TIMEOUT, ended).await.unwrap_or(Ok(false))?;
    if !has_ended {
        child.kill().await?;
        return Ok(None);
    }

    let mut text = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut text)?;
    Ok(Some(messages::last_message(&String::from_utf8_lossy(&text))))
}

/// Succeeds once etcd answers on its peer socket, which is the last thing that it opens.
async fn probe_peer_socket(socket: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = http1::handshake(stream).await?;
    let request = Request::get("/version").header(HOST, "localhost").body(String::new())?;
    // The connection ends when the sender is dropped.
    tokio::spawn(connection);
    sender.send_request(request).await?;
    Ok(())
}
