//! Has a child process with the member's user do root's work on a home that this user owns.
//!
//! The user can write anything into its data, and can replace any directory by a link at any time. The child has
//! no more rights than the user, so neither gains anything. Root reads only the child's answer, which is JSON.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use quorate_cluster::{ClusterId, FoundingId, MemberId, MemberList, with_causes};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{HomeError, HomeLock, NodeHome, SetAside, User, io_error};
use crate::restored_founding::DraftRequest;

/// The longest answer. `serde_json` limits its nesting to 128 levels.
const MAX_ANSWER_BYTES: u64 = 1 << 20;
/// The user can stop the child, so it is ended after this time if it reads only the beginning of the log.
const SHORT_TASK_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a task that reads or writes all data.
const LONG_TASK_TIMEOUT: Duration = Duration::from_hours(2);

/// Makes the command that runs [`do_task_as_member`] as a user, with the request as its last argument.
pub type MemberCommand = fn(User) -> io::Result<Command>;

static MEMBER_COMMAND: OnceLock<MemberCommand> = OnceLock::new();

/// Has this process leave the data of members' users to children from now on. Only a program that has such a
/// command can call this.
pub fn set_member_command(command: MemberCommand) {
    MEMBER_COMMAND.get_or_init(|| command);
}

/// The method of [`NodeHome`] with the same name, and its arguments.
#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    Disk,
    LogIds,
    CheckLog,
    SummarizeLog,
    StoredClusterVersion,
    CheckSnapshot(PathBuf),
    Retention(MemberList, Option<FoundingId>),
    RetentionOnRequest,
    DeleteSetAsides(Vec<SetAside>),
    SetAside(MemberId),
    SetAnyDataAside,
    RestoreSetAside(String),
    WriteRecoveryDraft(ClusterId, FoundingId),
    RestoreRecoveryDraft(DraftRequest),
    DeleteRecoveryDraft,
    SwitchToCluster(ClusterId),
}

#[derive(Serialize, Deserialize)]
struct Request {
    dir: PathBuf,
    data: PathBuf,
    task: Task,
}

/// An error as its text, and whether it is of a full disk.
type Answer<T> = Result<T, (String, bool)>;

impl NodeHome {
    /// Has a child do the task; `None` if this process is to do it itself. This blocks the thread.
    pub(crate) fn delegate<T: DeserializeOwned>(
        &self,
        task: impl FnOnce() -> Task,
        lock: Option<&HomeLock>,
    ) -> Option<Result<T, HomeError>> {
        let (command, user) = (MEMBER_COMMAND.get()?, self.member_user()?);
        let request = Request { dir: self.dir.clone(), data: self.data.clone(), task: task() };
        // A person may have put data back as root.
        let answer = self.give_to(user).and_then(|()| {
            let asked = command(user).and_then(|it| ask(it, &request, lock));
            asked.map_err(io_error("let the member's user read", &self.dir))
        });
        let to_error = |(text, is_disk_full)| HomeError::Described { text, is_disk_full };
        Some(answer.and_then(|it: Answer<T>| it.map_err(to_error)))
    }
}

/// The child shares the lock as its standard input.
fn ask<T: DeserializeOwned>(
    mut command: Command,
    request: &Request,
    lock: Option<&HomeLock>,
) -> io::Result<T> {
    let input = lock.map(HomeLock::lend).transpose()?.map_or_else(Stdio::null, Stdio::from);
    command.arg(serde_json::to_string(request)?).current_dir("/");
    let mut child = command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let (output, (sender, receiver)) = (child.stdout.take(), mpsc::channel());
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = output.map(|it| it.take(MAX_ANSWER_BYTES).read_to_end(&mut bytes));
        // Nobody waits after the timeout.
        let _ = sender.send(read.transpose().map(|_| bytes));
    });
    let is_short = matches!(request.task, Task::Disk | Task::LogIds);
    let limit = if is_short { SHORT_TASK_TIMEOUT } else { LONG_TASK_TIMEOUT };
    let bytes = receiver.recv_timeout(limit);
    // It has ended by now, unless it hangs or has written too much.
    let _ = child.kill();
    let status = child.wait()?;
    let bytes =
        bytes.map_err(|_| io::Error::other(format!("no answer in {} s", limit.as_secs())))?;
    serde_json::from_slice(&bytes?).map_err(|_| {
        io::Error::other(format!("its process has ended without an answer ({status})"))
    })
}

/// Does what a parent has requested, and returns the answer for it.
///
/// # Errors
///
/// The request cannot be understood, or this process cannot be set up.
pub fn do_task_as_member(request: &str) -> io::Result<String> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let Request { dir, data, task } = serde_json::from_str(request)?;
    let lock = HomeLock::borrowed(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(do_task(&NodeHome { dir, data }, &lock, task)));
    let answer: Answer<Value> = result.map_err(|it| (with_causes(&it), it.is_disk_full()));
    Ok(serde_json::to_string(&answer)?)
}

async fn do_task(home: &NodeHome, lock: &HomeLock, task: Task) -> Result<Value, HomeError> {
    Ok(match task {
        Task::Disk => json!(home.disk()),
        Task::LogIds => json!(home.log_ids()?),
        Task::CheckLog => json!(home.check_log()?),
        Task::SummarizeLog => json!(home.summarize_log()?),
        Task::StoredClusterVersion => json!(home.stored_cluster_version()?),
        Task::CheckSnapshot(file) => json!(home.check_snapshot(&file)?),
        Task::Retention(list, founding) => json!(home.retention(&list, founding)?),
        Task::RetentionOnRequest => json!(home.retention_on_request()?),
        Task::DeleteSetAsides(asides) => json!(home.delete_set_asides(&asides)?),
        Task::SetAside(member) => json!(home.set_aside(lock, member)?),
        Task::SetAnyDataAside => json!(home.set_any_data_aside(lock)?),
        Task::RestoreSetAside(name) => json!(home.restore_set_aside(lock, &name)?),
        Task::WriteRecoveryDraft(cluster, founding) => {
            json!(home.write_recovery_draft(lock, cluster, founding).await?)
        }
        Task::RestoreRecoveryDraft(request) => {
            json!(home.restore_recovery_draft(lock, &request).await?)
        }
        Task::DeleteRecoveryDraft => json!(home.delete_recovery_draft()?),
        Task::SwitchToCluster(cluster) => json!(home.switch_to_cluster(lock, cluster)?),
    })
}
