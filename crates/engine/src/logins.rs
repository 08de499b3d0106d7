//! The part of authentication that each member keeps for itself, in memory: the simple tokens with
//! their expiry, and a signal for streams whose permissions have to be checked again.
//!
//! Source: etcd's `auth/simple_token.go`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};
use tokio::sync::watch;

use super::api_error::ApiError;
use super::apply::{IssuedToken, Login, OperationResponse};
use crate::platform::locks::Mutex;

/// The default lifetime of both kinds of tokens in etcd.
pub const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);
/// The most tokens that are kept when expired ones are removed. If there are more, those that were
/// not used for the longest time are removed too, and their clients have to log in again.
const MAX_KEPT_TOKENS: usize = 100_000;

/// The logins that a member knows; see [the module](self).
#[derive(Debug, Default)]
pub struct Logins {
    tokens: Mutex<Tokens>,
    permission_changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Tokens {
    /// Each token's login and last use.
    by_digest: BTreeMap<Vec<u8>, (Login, Moment)>,
    /// Zero until the API has set it.
    ttl: Duration,
    /// Expired tokens are removed when the number has doubled since the last time.
    count_after_cleanup: usize,
}

impl Logins {
    /// Sets how long a token stays valid after its last use on this member.
    pub(super) fn set_token_ttl(&self, ttl: Duration) {
        self.tokens.lock().ttl = ttl;
    }

    /// Has to be called with the result of each entry, before the watches get any later change.
    pub(super) fn on_applied(&self, result: &Result<OperationResponse, ApiError>) {
        match result {
            Ok(OperationResponse::AuthChanged) => self.report_permission_change(),
            Ok(OperationResponse::TokenIssued(token)) => self.tokens.lock().insert(token.clone()),
            _ => {}
        }
    }

    pub(super) fn report_permission_change(&self) {
        self.permission_changes.send_replace(());
    }

    pub(super) fn permission_changes(&self) -> watch::Receiver<()> {
        self.permission_changes.subscribe()
    }

    pub(super) fn forget_tokens(&self) {
        self.tokens.lock().by_digest.clear();
    }

    /// Renews a token and returns its login; `None` if it is unknown or has expired.
    pub(super) fn use_token(&self, digest: &[u8]) -> Option<Login> {
        let Tokens { by_digest, ttl, .. } = &mut *self.tokens.lock();
        let now = Clock.monotonic();
        let (login, last_use) = by_digest.get_mut(digest).filter(|it| now.since(it.1) < *ttl)?;
        *last_use = now;
        Some(login.clone())
    }
}

impl Tokens {
    fn insert(&mut self, IssuedToken { login, digest }: IssuedToken) {
        let now = Clock.monotonic();
        if self.by_digest.len() > 2 * self.count_after_cleanup {
            let mut ages: Vec<_> = self.by_digest.values().map(|it| now.since(it.1)).collect();
            ages.sort_unstable();
            let max_age = ages.get(MAX_KEPT_TOKENS).map_or(self.ttl, |it| self.ttl.min(*it));
            self.by_digest.retain(|_, (_, last_use)| now.since(*last_use) < max_age);
            self.count_after_cleanup = self.by_digest.len();
        }
        self.by_digest.insert(digest, (login, now));
    }
}
