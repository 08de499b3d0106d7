//! Tells which binaries are installed, and keeps the former etcd until a new one has passed (safety 49).
//!
//! ```text
//! HOME/rollout.json   the proven setup, and the last failure; agents have it in host.json
//! HOME/former-etcd    the binary that the nodes ran when another one was installed
//! ```

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use quorate_cluster::rollout::{Program, RolloutRecord, Setup};
use quorate_cluster::{NodeName, Observed, Wanted};
use quorate_home::files::AtomicFile;
use quorate_reconcile::rollout::RolloutReadings;
use rustix::fs::{Access, access};

use super::change_trial::{Programs, last_programs, present_programs};
use super::{Engine, LocalNodes};

const FORMER_ETCD_FILE: &str = "former-etcd";

/// What is kept of a change between turns. All of it can be read again.
#[derive(Debug, Default)]
pub(super) struct LocalRollout {
    /// The setup with which nodes are started after a rollback.
    pub(super) fallback: Option<Setup>,
    /// The checksum of the installed etcd, and the state of its file when that was computed.
    checksum: Option<(Programs, u32)>,
    /// The installed binaries for which the former etcd could not be copied.
    failed_copy: Option<Programs>,
}

impl LocalNodes {
    pub(super) fn former_etcd(&self) -> PathBuf {
        self.home.dir().join(FORMER_ETCD_FILE)
    }

    /// The engine with which nodes are started now.
    pub(crate) fn engine_in_force(&self) -> Engine {
        let former = self.former_etcd();
        if self.rollout.fallback.is_some() && former.exists() {
            return Engine::Upstream(former);
        }
        self.engine.clone()
    }

    /// The installed engine; `None` while its file cannot be read.
    pub(crate) fn installed_engine(&mut self) -> Option<Program> {
        let Engine::Upstream(path) = &self.engine else {
            return Some(Program { id: Engine::EMBEDDED_NAME.to_owned(), ..Program::default() });
        };

        let files = present_programs(&self.engine)?;
        if self.rollout.checksum.as_ref().is_none_or(|(summed, _)| *summed != files) {
            let mut sum = crc32c::Crc32cWriter::new(io::sink());
            io::copy(&mut File::open(path).ok()?, &mut sum).ok()?;
            self.rollout.checksum = Some((files, sum.crc32c()));
        }

        let (_, checksum) = self.rollout.checksum.as_ref()?;
        let id = format!("etcd-{checksum:08x}");
        Some(Program { id, is_reversible: self.former_etcd().exists(), ..Program::default() })
    }

    /// Reads the state of a change on one machine. This has to come before the nodes are read, or
    /// they could seem to run a binary that was installed in between.
    pub(super) fn read_rollout(&mut self, wanted: &Wanted) -> RolloutReadings {
        let program = self.installed_engine();
        let of_node = |node: &NodeName| Some((node.clone(), program.clone()?));

        let record = self.home.read_status::<RolloutRecord>();
        let unreadable = record
            .as_ref()
            .err()
            .map(|error| format!("{error}; repair or delete it, or no change can go on"));
        if let Some(why) = &unreadable {
            self.warnings.entry(why.clone()).or_default();
        }

        let readings = RolloutReadings {
            record: record.ok().flatten().unwrap_or_default(),
            unreadable,
            programs: wanted.nodes.keys().filter_map(of_node).collect(),
            target: Setup::new(wanted, program.map(|program| program.id)),
            backup: self.home.read_status().unwrap_or_default(),
            ..RolloutReadings::default()
        };
        self.rollout.fallback = readings.fallback(wanted).cloned();
        readings
    }

    /// Starts nodes and the backup job as the record says, and keeps or deletes the former etcd.
    pub(crate) fn follow_rollout(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        installed: Option<&str>,
    ) {
        let record = &seen.rollout.record;
        self.rollout.fallback = seen.rollout.fallback(wanted).cloned();
        self.backup_times.full_requested_at = record.full_requested_at;

        let Some(installed) = installed else { return };
        if self.home.check_lock().is_err() {
            return;
        }

        if record.proven.is_none() || !record.is_new(installed) {
            // If this fails, the next turn tries again.
            let _ = self.home.remove_file(FORMER_ETCD_FILE);
        } else if !self.former_etcd().exists()
            && self.rollout.failed_copy != present_programs(&self.engine)
            && let Some(running) = wanted.nodes.keys().find_map(|node| self.replaced_etcd_of(node))
            && let Err(error) = self.keep_former_etcd(running)
        {
            self.rollout.failed_copy = present_programs(&self.engine);
            let path = self.former_etcd();
            let text = format!(
                "the new etcd cannot be rolled back, because {} cannot be made: {error}",
                path.display()
            );
            self.warnings.entry(text).or_default();
        }
    }

    /// The binary of a running node whose file was replaced. `None` if a script has started it, because
    /// the binary alone might not do the same.
    fn replaced_etcd_of(&self, node: &NodeName) -> Option<File> {
        let home = self.home.node_home(node);
        let etcd = home.read_state().ok()??.engine?;
        if !self.has_other_etcd(node) {
            return None;
        }

        let path = PathBuf::from(format!("/proc/{}/exe", etcd.pid));
        let file = File::open(&path).ok()?;

        // Root runs the copy too, so it must not be a program that the member's user has written.
        let owner = file.metadata().ok()?.uid();
        if home.member_user().is_some_and(|user| user.id == owner) {
            return None;
        }

        let running = present_programs(&Engine::Upstream(path))?;
        let is_last_started = etcd.is_alive() && last_programs(&home)?.last() == running.last();
        is_last_started.then_some(file)
    }

    fn keep_former_etcd(&self, mut running: File) -> io::Result<()> {
        let metadata = running.metadata()?;
        let copy = AtomicFile::create(&self.former_etcd(), 0o600)?;
        copy.file().set_permissions(Permissions::from_mode(metadata.mode() & 0o777))?;

        // This fails on a file system that is mounted with `noexec`.
        access(copy.draft_path(), Access::EXEC_OK)?;
        io::copy(&mut running, &mut copy.file())?;

        // With the same size and time, the nodes that still run it count as up to date.
        copy.file().set_modified(metadata.modified()?)?;
        copy.commit()
    }
}
