//! Restores a snapshot file and runs it as a cluster of one member, with the commands that a user
//! would run. Both ports require a certificate that only the drill has, because other users of the
//! machine can reach loopback.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::backup::source::SCAN_TIMEOUT;
use crate::backup::{BackupError, Result, block_on};
use crate::client::Client;
use crate::clock::Clock;
use crate::tls::{SelfSigned, Tls, TlsError, TlsSettings};

/// The name of the snapshot file in the drill's directory.
pub(super) const SNAPSHOT_FILE: &str = "snapshot.db";
/// The time for the restore, and again for the start.
const STEP_TIMEOUT: Duration = Duration::from_secs(3600);
const HOST: &str = "127.0.0.1";

/// A running member, which is killed when this is dropped.
pub(super) struct DrillMember {
    pub(super) client: Client,
    pub(super) endpoint: String,
    _process: Process,
}

impl DrillMember {
    pub(super) fn start(program: &Path, dir: &Path) -> Result<DrillMember> {
        let tls = create_certificate(dir).map_err(|it| BackupError::Drill(it.to_string()))?;
        // The ports stay reserved during the restore.
        let ports = [TcpListener::bind((HOST, 0))?, TcpListener::bind((HOST, 0))?];
        let url = |port: &TcpListener| port.local_addr().map(|it| format!("https://{it}"));
        let (endpoint, peer) = (url(&ports[0])?, url(&ports[1])?);
        let identity = format!(
            "--name=drill --data-dir=data --initial-cluster=drill={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster-token=drill-{}",
            Clock.now().0
        );
        let restore = format!("snapshot restore {SNAPSHOT_FILE} --drop-auth {identity}");
        Process::spawn(program, dir, &restore)?.wait_until(|has_succeeded| has_succeeded)?;

        let [client_tls, peer_tls] = ["--", "--peer-"].map(|it| {
            format!(
                "{it}cert-file=cert.pem {it}key-file=key.pem {it}trusted-ca-file=cert.pem \
                 {it}client-cert-auth=true"
            )
        });
        let node = format!(
            "node {identity} --listen-peer-urls={peer} --listen-client-urls={endpoint} \
             --advertise-client-urls={endpoint} --quota-backend-bytes=-1 {client_tls} {peer_tls}"
        );
        drop(ports);
        let mut process = Process::spawn(program, dir, &node)?;
        let client = Client::with_tls(SCAN_TIMEOUT, tls);
        process.wait_until(|_| block_on(client.get(&endpoint, &[0], false)).is_ok())?;
        Ok(DrillMember { client, endpoint, _process: process })
    }
}

fn create_certificate(dir: &Path) -> Result<Tls, TlsError> {
    let certificate = SelfSigned { setting: "the drill", hosts: vec![HOST.to_owned()], years: 1 };
    let pair = certificate.find_or_create(dir)?;
    let ca_files = vec![pair.certificate.clone()];
    Tls::load(TlsSettings { client_pairs: vec![pair], ca_files, ..TlsSettings::default() })
}

struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs a command of `quorate` that ends with this thread, even after SIGKILL.
    fn spawn(program: &Path, dir: &Path, arguments: &str) -> Result<Process> {
        let (log, mut command) = (dir.join("log"), Command::new(program));
        command.args(["backup", "child", &std::process::id().to_string(), "--"]);
        command.args(arguments.split(' ')).current_dir(dir).env_clear();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        let failed = |it: io::Error| BackupError::Drill(format!("cannot start a member: {it}"));
        Ok(Process { child: command.spawn().map_err(failed)?, log })
    }

    /// `is_done` is told whether the process has ended successfully.
    fn wait_until(&mut self, is_done: impl Fn(bool) -> bool) -> Result<()> {
        let deadline = Clock.monotonic().plus(STEP_TIMEOUT);
        loop {
            let status = self.child.try_wait()?;
            if is_done(status.is_some_and(|it| it.success())) {
                return Ok(());
            }
            if status.is_some() || Clock.monotonic() > deadline {
                let status = status.map_or_else(|| "timeout".to_owned(), |it| it.to_string());
                let log = fs::read_to_string(&self.log)?;
                let line = log.lines().last().unwrap_or_default();
                return Err(BackupError::Drill(format!("the restore failed ({status}): {line}")));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
