//! Reaches a port of a pod through `kubectl port-forward`, which also works where the API server cannot call pods.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader, copy, sink};
use tokio::process::{Child, Command};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the local address of a pod's port, and the process that forwards it until it is dropped.
pub(super) async fn forward(
    namespace: &str,
    pod: &str,
    port: u16,
) -> anyhow::Result<(String, Child)> {
    let mut process = Command::new("kubectl")
        .args(["port-forward", "--address=127.0.0.1", "-n", namespace])
        .args([format!("pod/{pod}"), format!(":{port}")])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("cannot run kubectl")?;
    let failed = || format!("cannot forward a port to {pod}");
    let (mut output, mut line) =
        (BufReader::new(process.stdout.take().with_context(failed)?), String::new());
    tokio::time::timeout(START_TIMEOUT, output.read_line(&mut line))
        .await
        .with_context(failed)??;
    let Some(address) = line.split(' ').find(|it| it.starts_with("127.0.0.1:")) else {
        let ended = tokio::time::timeout(START_TIMEOUT, process.wait_with_output())
            .await
            .with_context(failed)??;
        bail!("{}: {}", failed(), String::from_utf8_lossy(&ended.stderr).trim());
    };
    // kubectl prints a line for each connection, and would stop at a full pipe.
    let mut errors = process.stderr.take().with_context(failed)?;
    tokio::spawn(async move { copy(&mut output, &mut sink()).await });
    tokio::spawn(async move { copy(&mut errors, &mut sink()).await });
    Ok((address.to_owned(), process))
}
