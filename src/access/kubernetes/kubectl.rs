//! Reaches pods through kubectl, which also works where the API server cannot call pods.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader, copy, sink};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::access::{AccessError, Result};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How kubectl is called.
#[derive(Clone, Debug)]
pub(in crate::access) struct Kubectl;

impl Kubectl {
    /// Returns the local address of a pod's port, and the process that forwards it until it is dropped.
    pub(in crate::access) async fn forward(
        &self,
        namespace: &str,
        pod: &str,
        port: u16,
    ) -> Result<(String, Child)> {
        let process = Command::new("kubectl")
            .args(["port-forward", "--address=127.0.0.1", "-n", namespace])
            .args([format!("pod/{pod}"), format!(":{port}")])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(AccessError::causing("cannot run kubectl"))?;
        let opened = timeout(START_TIMEOUT, wait_for_address(process)).await;
        let opened = opened.map_err(io::Error::from).flatten();
        opened.map_err(AccessError::causing(format!("cannot forward a port to {pod}")))
    }
}

async fn wait_for_address(mut process: Child) -> io::Result<(String, Child)> {
    let no_pipe = || io::Error::from(io::ErrorKind::BrokenPipe);
    let mut output = BufReader::new(process.stdout.take().ok_or_else(no_pipe)?);
    let mut line = String::new();
    output.read_line(&mut line).await?;
    let Some(address) = line.split(' ').find(|it| it.starts_with("127.0.0.1:")) else {
        let ended = process.wait_with_output().await?;
        return Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim()));
    };
    // kubectl prints a line for each connection, and would stop at a full pipe.
    let mut errors = process.stderr.take().ok_or_else(no_pipe)?;
    tokio::spawn(async move { copy(&mut output, &mut sink()).await });
    tokio::spawn(async move { copy(&mut errors, &mut sink()).await });
    Ok((address.to_owned(), process))
}
