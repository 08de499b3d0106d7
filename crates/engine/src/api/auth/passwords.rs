//! Hashes and checks passwords with bcrypt, which is slow on purpose. It runs on a few other
//! threads, so that no number of logins delays the other calls or raft's heartbeats.

use crate::api::connection::Connection;
use crate::api::fairness::fair_share::{FairShare, Limits};
use crate::api_error::ApiError;

/// bcrypt ignores the rest of a longer password.
const MAX_PASSWORD_BYTES: usize = 72;
/// Logins use half of the processors, but no more than this.
const MAX_LOGIN_THREADS: usize = 8;
/// The memory of the calls in one queue. A connection's calls beyond its share are refused.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// What a call counts as at least.
const MIN_CALL_BYTES: usize = 16 << 10;

/// Runs bcrypt for one member.
#[derive(Debug)]
pub(crate) struct PasswordHasher {
    cost: u32,
    logins: WorkQueue,
    /// New passwords have their own queue, so that root can change one during a flood of logins.
    new_passwords: WorkQueue,
}

impl PasswordHasher {
    pub(crate) fn new(cost: u32) -> PasswordHasher {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let logins = WorkQueue::new((processors / 2).clamp(1, MAX_LOGIN_THREADS));
        PasswordHasher { cost, logins, new_passwords: WorkQueue::new(1) }
    }

    /// Hashes a new password, in the variant of bcrypt that etcd writes.
    pub(super) async fn hash(&self, password: String) -> Result<Vec<u8>, ApiError> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(ApiError::PasswordTooLong);
        }
        let cost = self.cost;
        let hash =
            self.new_passwords.run(0, move || bcrypt::hash_with_result(password, cost)).await?;
        // The cost was checked with the settings, so only the salt can fail.
        let hash = hash.map_err(|_| ApiError::NoRandomness)?;
        Ok(hash.format_for_version(bcrypt::Version::TwoA).into_bytes())
    }

    /// Whether a password matches a hash. None matches an empty or invalid hash.
    pub(super) async fn verify(
        &self,
        user: &str,
        password: &str,
        hash: Vec<u8>,
    ) -> Result<bool, ApiError> {
        let request_bytes = user.len() + password.len();
        let password: Vec<_> = password.bytes().take(MAX_PASSWORD_BYTES).collect();
        let cost = self.cost;
        let verify = move || {
            bcrypt::verify(&password, &String::from_utf8_lossy(&hash)).unwrap_or_else(|_| {
                // This takes the usual time, which then does not reveal whether the user exists.
                let _ = std::hint::black_box(bcrypt::hash(&password, cost));
                false
            })
        };
        self.logins.run(request_bytes, verify).await
    }
}

/// Runs work on a limited number of threads, on which connections take turns.
#[derive(Debug)]
struct WorkQueue {
    memory: FairShare,
    threads: FairShare,
}

impl WorkQueue {
    fn new(threads: usize) -> WorkQueue {
        let threads = FairShare::new(Limits::threads(threads));
        WorkQueue { memory: FairShare::new(Limits::of(MAX_QUEUED_BYTES)), threads }
    }

    async fn run<T: Send + 'static>(
        &self,
        request_bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let memory = self.memory.try_take(Connection::current(), request_bytes.max(MIN_CALL_BYTES));
        let _memory = memory.ok_or(ApiError::TooManyRequests)?;
        let permit = self.threads.take(Connection::current(), 1).await;
        let result = tokio::task::spawn_blocking(move || {
            // The thread holds the permit, because it goes on if the client cancels its call.
            let _permit = permit;
            work()
        });
        result.await.map_err(|_| ApiError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_login_is_neither_refused_nor_last_in_another_connections_flood() {
        let (queue, flood) = (WorkQueue::new(1), Connection::new());
        let busy = queue.threads.try_take(flood.clone(), 1);
        let checked = Arc::new(AtomicUsize::new(0));
        let begin = |connection: &Connection| {
            let checked = Arc::clone(&checked);
            let login = queue.run(1 << 20, move || checked.fetch_add(1, Ordering::Relaxed));
            let mut login = Box::pin(connection.clone().scope(login));
            (&mut login).now_or_never().map_or(Ok(login), Err)
        };
        let mut logins: Vec<_> = std::iter::from_fn(|| begin(&flood).ok()).collect();
        assert_eq!(logins.len(), 56);
        assert_eq!(begin(&flood).err(), Some(Err(ApiError::TooManyRequests)));
        logins.push(begin(&Connection::new()).unwrap());
        drop(busy);
        assert_eq!(join_all(logins).await.pop(), Some(Ok(1)));
    }
}
