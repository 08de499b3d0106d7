//! Carries the output of a command in the job's pod to the plugin, so that neither outlives the other.
//!
//! `kubectl exec` drops what is still on its way when the command ends, and reports success. It also
//! leaves a command running whose caller is gone. So the output is sent in frames, each with its length,
//! and a last one has the exit code. The relay in the pod ends only when its standard input does.

use std::io::{self, Read, Write};
use std::process::Stdio;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::own_program;
use crate::cli::prelude::*;

const MAX_FRAME_BYTES: u16 = u16::MAX;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often an interrupted command is looked at before it is killed. It may be blocked in a write.
const STOP_POLLS: usize = 150;

/// Runs `quorate` with these arguments, in the pod.
pub(super) fn send(arguments: &[String]) -> Result<ExitCode> {
    let mut child = own_program(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut output = child.stdout.take().context("the command has no pipe")?;
    let child = Arc::new(Mutex::new(child));
    let running = Arc::clone(&child);
    std::thread::spawn(move || -> io::Result<()> {
        let (mut frame, mut stdout) = (vec![0; MAX_FRAME_BYTES.into()], io::stdout().lock());
        loop {
            let length = output.read(&mut frame)?;
            stdout.write_all(&u16::try_from(length).map_err(io::Error::other)?.to_be_bytes())?;
            stdout.write_all(&frame[..length])?;
            stdout.flush()?;
            if length == 0 {
                break;
            }
        }
        loop {
            if let Some(status) = running.lock().try_wait()? {
                stdout
                    .write_all(&[status.code().and_then(|it| it.try_into().ok()).unwrap_or(1)])?;
                return stdout.flush();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    // An error here means as well that the plugin is gone.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    let mut child = child.lock();
    if child.try_wait()?.is_none() {
        kill_process(Pid::from_child(&child), Signal::TERM)?;
    }
    for _ in 0..STOP_POLLS {
        if child.try_wait()?.is_none() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    child.kill()?;
    child.wait()?;
    // The other thread may hold standard output for ever, which an orderly end would flush.
    std::process::exit(0)
}

/// Passes each piece of the output to `write`, and returns the command's exit code. `None` if the
/// stream has ended before that.
pub(super) async fn receive(
    mut stream: impl AsyncRead + Unpin,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Option<u8>> {
    let mut frame = vec![0; MAX_FRAME_BYTES.into()];
    while let Ok(length) = stream.read_u16().await.map(usize::from) {
        if length == 0 {
            return Ok(stream.read_u8().await.ok());
        }
        if stream.read_exact(&mut frame[..length]).await.is_err() {
            break;
        }
        write(&frame[..length])?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_that_is_cut_anywhere_has_no_exit_code() {
        let stream = b"\0\x02ab\0\x01c\0\0\x03";
        for end in 0..=stream.len() {
            let mut output = Vec::new();
            let code = receive(&stream[..end], |it| output.write_all(it)).await.unwrap();
            assert_eq!(code, (end == stream.len()).then_some(3), "{end}");
            assert!(b"abc".starts_with(&output) && (code.is_none() || output.len() == 3));
        }
    }
}
