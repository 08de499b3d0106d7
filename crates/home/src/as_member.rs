//! Has a child process with the member's user do root's work on a home that this user owns.
//!
//! The user can write anything into its data, and can replace any directory by a link at any time. The child has
//! no more rights than the user, so neither gains anything. Root reads only the child's answer, which is JSON.
//!
//! A function that reads or moves data begins by offering its [`Task`] to [`delegate`]. The child calls the same
//! function, which then does the work itself.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use quorate_cluster::with_causes;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{HomeError, io_error};
use crate::node_home::{HomeLock, NodeHome, User};

/// The longest answer. `serde_json` limits its nesting to 128 levels.
const MAX_ANSWER_BYTES: u64 = 1 << 20;
/// The user can stop the child, so it is ended after this time if it reads only the beginning of the log.
const SHORT_TASK_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a task that reads or writes all data.
const LONG_TASK_TIMEOUT: Duration = Duration::from_hours(2);

/// Makes the command that calls [`serve`] as a user, with the request as its last argument.
pub type MemberCommand = fn(User) -> io::Result<Command>;

static MEMBER_COMMAND: OnceLock<MemberCommand> = OnceLock::new();

/// Has this process leave the data of members' users to children from now on. Only a program that has such a
/// command can call this.
pub fn set_member_command(command: MemberCommand) {
    MEMBER_COMMAND.get_or_init(|| command);
}

/// Names a function and its arguments for the child.
pub trait Task: Serialize {
    /// Whether the task reads only the beginning of the log, and so has to end soon.
    fn is_short(&self) -> bool {
        false
    }
}

#[derive(Serialize, Deserialize)]
struct Request<T> {
    dir: PathBuf,
    data: PathBuf,
    task: T,
}

/// An error as its text, and whether it is of a full disk.
type Answer<T> = Result<T, (String, bool)>;

/// Has a child do the task; `None` if this process is to do it itself. This blocks the thread.
pub fn delegate<T: DeserializeOwned>(
    home: &NodeHome,
    task: &impl Task,
    lock: Option<&HomeLock>,
) -> Option<Result<T, HomeError>> {
    let make_command = MEMBER_COMMAND.get()?;
    let user = home.member_user()?;

    // A person may have put data back as root.
    if let Err(error) = home.give_to(user) {
        return Some(Err(error));
    }

    let answer = make_command(user).and_then(|command| ask(command, home, task, lock));
    Some(match answer {
        Ok(Ok(value)) => Ok(value),
        Ok(Err((text, is_disk_full))) => Err(HomeError::Described { text, is_disk_full }),
        Err(error) => Err(io_error("let the member's user read", home.dir())(error)),
    })
}

fn ask<T: DeserializeOwned>(
    mut command: Command,
    home: &NodeHome,
    task: &impl Task,
    lock: Option<&HomeLock>,
) -> io::Result<Answer<T>> {
    // The child shares the lock as its standard input.
    let input = match lock {
        Some(lock) => Stdio::from(lock.lend()?),
        None => Stdio::null(),
    };
    let request = Request { dir: home.dir().to_owned(), data: home.data_dir(), task };
    command.arg(serde_json::to_string(&request)?).current_dir("/");
    let mut child = command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

    let timeout = if task.is_short() { SHORT_TASK_TIMEOUT } else { LONG_TASK_TIMEOUT };
    let output = read_output(child.stdout.take(), timeout);

    // It has ended by now, unless it hangs or has written too much.
    let _ = child.kill();
    let status = child.wait()?;

    serde_json::from_slice(&output?).map_err(|_| {
        io::Error::other(format!("its process has ended without an answer ({status})"))
    })
}

fn read_output(output: Option<ChildStdout>, timeout: Duration) -> io::Result<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = output.map(|output| output.take(MAX_ANSWER_BYTES).read_to_end(&mut bytes));

        // Nobody waits after the timeout.
        let _ = sender.send(read.transpose().map(|_| bytes));
    });

    let received = receiver.recv_timeout(timeout);
    received.map_err(|_| io::Error::other(format!("no answer in {} s", timeout.as_secs())))?
}

/// Has `run` do the task that a parent has requested, and returns the answer for the parent.
///
/// # Errors
///
/// The request cannot be understood, or this process cannot be set up.
pub fn serve<T: DeserializeOwned>(
    request: &str,
    run: impl AsyncFnOnce(T, &NodeHome, &HomeLock) -> Result<Value, HomeError>,
) -> io::Result<String> {
    set_parent_process_death_signal(Some(Signal::KILL))?;

    let Request { dir, data, task } = serde_json::from_str(request)?;
    let home = NodeHome::from_paths(dir, data);
    let lock = HomeLock::borrowed(File::from(io::stdin().as_fd().try_clone_to_owned()?));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(run(task, &home, &lock)));

    let answer: Answer<Value> = result.map_err(|error| (with_causes(&error), error.is_disk_full()));
    Ok(serde_json::to_string(&answer)?)
}
