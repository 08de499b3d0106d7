//! Takes over an etcd cluster that was set up by hand, and gives it back (safety 38, 39).
//!
//! ```text
//! running_etcd   reads a running etcd's settings, user and unit, and its cluster's members
//! certificates   finds its certificates, and how it uses them
//! listeners      describes where it listens
//! cluster_file   makes a spec of that, and compares a spec with it
//! kubeadm        makes the spec of a standby for kubeadm's static pods, which cannot be adopted
//! adopt          the agent stamps the data where it lies, and keeps the unit from starting
//! release        the agent writes etcd's config file, and has systemd start the unit
//! ```
//!
//! Neither direction has a rolling restart of its own. A node that is still to be handed over is
//! shown as running without a supervisor, and the planner restarts such nodes one at a time.

pub(super) mod adopt;
pub(super) mod certificates;
mod cluster_file;
mod kubeadm;
mod listeners;
mod release;
mod running_etcd;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use quorate_home::HomeError;
use quorate_home::files::write_text;

pub(crate) use self::kubeadm::KubeadmMove;
pub use self::running_etcd::{RunningEtcd, find_etcd_processes};
use super::HostError;

const UNITS_DIR: &str = "/etc/systemd/system";

/// The drop-in that keeps the unit of an adopted etcd from starting.
pub fn blocking_drop_in(unit: &str) -> PathBuf {
    // Drop-ins apply in the order of their names, and this one has to follow `override.conf`.
    Path::new(UNITS_DIR).join(format!("{unit}.d/zz-quorate.conf"))
}

/// Writes a file outside of the home, completely or not at all. It is durable when this returns.
fn write_system_file(path: &Path, text: &str) -> Result<(), HostError> {
    let dir = path.parent().unwrap_or(path);
    let created = fs::create_dir_all(dir).and_then(|()| sync_parent(dir));
    created.map_err(file_error("create", dir))?;
    Ok(write_text(dir, &path.file_name().unwrap_or_default().to_string_lossy(), text)?)
}

fn sync_parent(path: &Path) -> std::io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> HostError {
    let path = path.to_owned();
    move |source| HomeError::Io { action, path, source }.into()
}
