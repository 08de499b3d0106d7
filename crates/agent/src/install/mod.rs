//! What `quorate install` does for every agent: it writes the program, the cluster file, the key of the
//! backups and a unit, and has systemd start that.
//!
//! Each change is atomic and is left out if it was made before, so an interrupted installation is
//! completed by running the command again.

mod backup_key;
mod care;
mod changes;
pub mod renewal;
mod secrets;
pub mod service;

pub use backup_key::BackupKey;
pub use care::read_installed_care_spec;
pub use changes::{Change, DEFAULT_USER, SECRET_MODE, TEXT_MODE, add_program_and_unit};
pub use secrets::check_secrets;
