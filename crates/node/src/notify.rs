//! Reports to the service manager whether the node is starting, ready or ending, as described in
//! `sd_notify(3)`. The manager is systemd, or another one that sets the variable `NOTIFY_SOCKET`.
//! Without that variable, nothing here has an effect.
//!
//! A process has only one service manager, so these functions need no object and can be called from
//! everywhere, like those for logging. A separate thread sends the messages, because the manager
//! may be slow to receive them and the engine has to answer its peers meanwhile.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use quorate_cluster::{Exit, ExitKind};
use quorate_io::clock::{Clock, Moment};
use sd_notify::NotifyState;
use tokio::net::UnixDatagram;

/// The environment variable with the path of the socket on which the service manager receives
/// messages.
pub(super) const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// All environment variables that the service manager sets for its messages. Child processes must
/// not get them, because they are meant for this process.
pub const MANAGER_VARIABLES: [&str; 3] = [SOCKET_VARIABLE, "WATCHDOG_USEC", "WATCHDOG_PID"];

/// How long a start may take before the service manager is told of it, and the time between two
/// messages about it.
const MIN_MESSAGE_INTERVAL: Duration = Duration::from_secs(5);
/// How much longer the service manager is asked to wait for the start, with each message about it.
/// By default, systemd allows this time for a whole start.
const START_TIMEOUT_EXTENSION: Duration = Duration::from_secs(90);
/// How long a process that ends waits until its last message is sent.
const EXIT_MESSAGE_TIMEOUT: Duration = Duration::from_millis(200);

/// What the service manager has been told about the start.
#[derive(Debug)]
struct ReportedStart {
    /// When the last message about the start was sent, or when the start began.
    last_message: Option<Moment>,
    is_ready: bool,
}

static REPORTED_START: Mutex<ReportedStart> =
    Mutex::new(ReportedStart { last_message: None, is_ready: false });

/// A message, and a channel on which the sending thread reports that it was sent.
type Message = (String, Option<SyncSender<()>>);

/// Whether there is a service manager that receives messages.
pub(super) fn is_enabled() -> bool {
    sender().is_some()
}

fn sender() -> Option<&'static SyncSender<Message>> {
    static SENDER: OnceLock<Option<SyncSender<Message>>> = OnceLock::new();
    let begin = || {
        std::env::var_os(SOCKET_VARIABLE).filter(|it| !it.is_empty())?;
        let (send, messages) = mpsc::sync_channel::<Message>(64);
        let work = move || {
            for (text, sent) in messages {
                if let Err(error) = sd_notify::notify(&[NotifyState::Custom(&text)]) {
                    tracing::warn!(%error, "the service manager cannot be told: {text:?}");
                }
                // The caller may have stopped waiting, which is no error.
                let _ = sent.map(|it| it.send(()));
            }
        };
        thread::Builder::new().name("notify".to_owned()).spawn(work).ok()?;
        Some(send)
    };
    SENDER.get_or_init(begin).as_ref()
}

/// Queues a message. It is dropped if the queue is full because the service manager does not read
/// its messages.
fn send(states: &[NotifyState<'_>], sent: Option<SyncSender<()>>) {
    let Some(sender) = sender() else { return };
    let lines: Vec<_> = states.iter().map(|it| it.to_string().replace('\n', " ")).collect();
    let _ = sender.try_send((lines.join("\n"), sent));
}

/// Reports what the start is doing, and asks the manager to wait longer for it. May be called as
/// often as the caller likes.
pub(super) fn report_start_progress(activity: &str) {
    if !is_enabled() {
        return;
    }
    let now = Clock.monotonic();
    let mut progress = REPORTED_START.lock();
    if progress.is_ready
        || now.since(*progress.last_message.get_or_insert(now)) < MIN_MESSAGE_INTERVAL
    {
        return;
    }
    progress.last_message = Some(now);
    drop(progress);
    let extension = u32::try_from(START_TIMEOUT_EXTENSION.as_micros()).unwrap_or(u32::MAX);
    send(&[NotifyState::ExtendTimeoutUsec(extension), NotifyState::Status(activity)], None);
}

/// Reports that the node serves clients. Only the first call has an effect.
pub(super) fn report_ready(status: &str) {
    if !std::mem::replace(&mut REPORTED_START.lock().is_ready, true) {
        send(&[NotifyState::Ready, NotifyState::Status(status)], None);
    }
}

/// Reports the state of the running node in one line.
pub(super) fn report_status(status: &str) {
    send(&[NotifyState::Status(status)], None);
}

/// Reports that the node was asked to stop.
pub(super) fn report_stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("stopping")], None);
}

/// Reports why the node ended, which `systemctl status` then shows. Also after an orderly end, the
/// messages that are still queued get time to be sent.
pub(super) fn report_exit(exit: &Exit) {
    if !is_enabled() {
        return;
    }
    let status = match exit.kind {
        ExitKind::Clean => "stopped".to_owned(),
        kind => format!("{kind}: {}", exit.detail),
    };
    let (sent, is_sent) = mpsc::sync_channel(1);
    send(&[NotifyState::Status(&status)], Some(sent));
    // The process ends next, and the sending thread with it, so wait until the message is sent.
    let _ = is_sent.recv_timeout(EXIT_MESSAGE_TIMEOUT);
}

/// The socket on which an upstream etcd, a child process of this one, reports that it is ready.
/// etcd cannot report it to systemd itself, because systemd only accepts messages from this process
/// (`NotifyAccess=main`).
#[derive(Debug)]
pub(super) struct ReadinessSocket {
    socket: UnixDatagram,
    pub(super) path: PathBuf,
}

impl ReadinessSocket {
    /// Opens the socket in the node's home. `None` if there is no service manager, or if the path
    /// is too long for a socket.
    pub(super) fn open(home: &Path) -> Option<ReadinessSocket> {
        let path = home.join("notify");
        if !is_enabled() {
            return None;
        }
        // A `quorate node` process that was killed has left its socket file.
        let _ = fs::remove_file(&path);
        match UnixDatagram::bind(&path) {
            Ok(socket) => Some(ReadinessSocket { socket, path }),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "no socket for the engine; its log shows when it is ready");
                None
            }
        }
    }

    /// Returns once the engine has reported that it is ready.
    pub(super) async fn wait_until_ready(&self) {
        let mut message = [0; 4096];
        loop {
            match self.socket.recv(&mut message).await {
                Ok(length) => {
                    let mut lines = message[..length].split(|byte| *byte == b'\n');
                    if lines.any(|line| line == b"READY=1") {
                        return;
                    }
                }
                Err(_) => std::future::pending::<()>().await,
            }
        }
    }
}

impl Drop for ReadinessSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Sends watchdog messages if the systemd unit asks for them (`WatchdogSec=`), from when the node
/// is ready. This has to run on the thread that does the node's work, so that systemd notices when
/// that thread hangs.
pub(super) async fn send_watchdog_messages() {
    let Some(limit) = sd_notify::watchdog_enabled().filter(|_| is_enabled()) else { return };
    let mut interval = tokio::time::interval((limit / 3).max(Duration::from_millis(1)));
    loop {
        interval.tick().await;
        if REPORTED_START.lock().is_ready {
            send(&[NotifyState::Watchdog], None);
        }
    }
}
