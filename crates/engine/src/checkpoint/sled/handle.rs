//! An open sled database, whose panics become errors.
//!
//! After any error in sled, the database is not used any more. It is not even dropped, but leaked:
//! dropping it flushes, and after a failed flush, the next one never returns.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use ::sled::Config;
use parking_lot::Mutex;

use super::metadata_seal;
use crate::checkpoint::durable_files::store_error;
use crate::mvcc::StoreError;

/// The maximum number of entries in a leaf, which sled reads and writes as a whole. sled refuses
/// a database that was created with another number.
const LEAF_FANOUT: usize = 32;

/// A handle of an open sled database.
pub(super) type Db = ::sled::Db<LEAF_FANOUT>;

/// The size of sled's cache in bytes. Leaves that were modified stay in memory whatever this is,
/// which is why the records are not kept in sled.
const CACHE_BYTES: usize = 1 << 20;

/// The interval at which sled flushes by itself, about 200 days. It must never do so, but switching
/// this off with `None` is not possible: sled would then flush at the end of every iterator.
const FLUSH_INTERVAL_MS: usize = 1 << 34;

/// How often to try to open a database that is locked. After a process has ended, its lock can
/// remain for a moment.
const MAX_LOCK_ATTEMPTS: u32 = 500;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The database, or the error after which it was leaked.
pub(super) struct SledHandle(Mutex<Result<Db, StoreError>>);

impl SledHandle {
    /// Opens sled in `dir`, which is created if it does not exist.
    pub(super) fn open(dir: &Path) -> Result<SledHandle, StoreError> {
        let config = Config::new()
            .path(dir)
            .cache_capacity_bytes(CACHE_BYTES)
            .zstd_compression_level(1)
            .flush_every_ms(Some(FLUSH_INTERVAL_MS));
        Ok(SledHandle(Mutex::new(Ok(open(&config)?))))
    }

    /// Runs an operation. After an error or a panic, every later call returns the same error.
    pub(super) fn run<T>(
        &self,
        action: &str,
        operation: impl FnOnce(&Db) -> io::Result<T>,
    ) -> Result<T, StoreError> {
        let mut state = self.0.lock();
        let db = state.as_ref().map_err(Clone::clone)?;
        catch_panics(action, || operation(db)).inspect_err(|error| {
            std::mem::forget(std::mem::replace(&mut *state, Err(error.clone())));
        })
    }
}

impl Drop for SledHandle {
    fn drop(&mut self) {
        // A flush that fails in sled's own drop would end the process.
        let _ = self.run("flush sled", |db| db.flush());
        let _ = catch_panics("close sled", || {
            drop(std::mem::replace(self.0.get_mut(), Err(StoreError::Io(String::new()))));
            Ok(())
        });
    }
}

impl std::fmt::Debug for SledHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledHandle").finish_non_exhaustive()
    }
}

fn open(config: &Config) -> Result<Db, StoreError> {
    metadata_seal::ensure_log_exists(&config.path)?;
    let action = format!("open sled in {}", config.path.display());
    for _ in 1..MAX_LOCK_ATTEMPTS {
        let mut locked = false;
        let opened = catch_panics(&action, || match config.open::<LEAF_FANOUT>() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                locked = true;
                Err(error)
            }
            other => other,
        });
        if !locked {
            return opened;
        }
        thread::sleep(LOCK_RETRY_INTERVAL);
    }
    catch_panics(&action, || config.open::<LEAF_FANOUT>())
}

/// Runs an operation of sled and turns a panic into [`StoreError::Damaged`], because sled panics on
/// unexpected data.
fn catch_panics<T>(
    action: &str,
    operation: impl FnOnce() -> io::Result<T>,
) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(operation)) {
        Ok(result) => result.map_err(|error| store_error(action, &error)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("");
            Err(StoreError::Damaged(format!("{action}: sled panicked: {text}")))
        }
    }
}
