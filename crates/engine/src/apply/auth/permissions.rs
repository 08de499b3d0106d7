//! Decides what a caller may do. While authentication is disabled, every check succeeds.
//!
//! A write is checked when it is applied, and a read under the same lock as the read itself. No
//! request can therefore use a permission that was revoked before it in the log.
//!
//! Source: etcd's `etcdserver/apply/auth.go`.

use std::cell::LazyCell;

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use super::key_set::{self, KeySet};
use super::{AuthStore, Caller, Login, ROOT};
use crate::api_error::ApiError;
use crate::apply::range::key_range;
use crate::apply::{Lease, Operation, State};
use crate::mvcc::KeyRange;

/// What a request does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// It reads, compares or watches them.
    Read,
    /// It writes or deletes them.
    Write,
}

enum Rights<'a> {
    All,
    OfRoles(&'a [String]),
}

type Checked = Result<(), ApiError>;

impl AuthStore {
    /// Whether the user still exists, and has the same password as at the login.
    pub(crate) fn is_valid(&self, login: &Login) -> bool {
        self.data.users.get(&login.user).is_some_and(|it| it.min_login_revision <= login.revision)
    }

    /// Refuses a client without credentials, and a login that is no longer valid.
    pub(crate) fn check_authenticated(&self, caller: Option<&Caller>) -> Checked {
        self.rights(caller).map(drop)
    }

    pub(crate) fn check_root(&self, caller: Option<&Caller>) -> Checked {
        self.check_root_or(caller, |_| false)
    }

    pub(crate) fn check_root_or_role(&self, caller: Option<&Caller>, role: &String) -> Checked {
        self.check_root_or(caller, |roles| roles.contains(role))
    }

    pub(crate) fn check_root_or_user(&self, caller: Option<&Caller>, user: &str) -> Checked {
        self.check_root_or(caller, |_| caller.and_then(Caller::name) == Some(user))
    }

    /// Checks the right to read the range of a request.
    pub(crate) fn check_read(&self, caller: Option<&Caller>, key: &Bytes, end: &Bytes) -> Checked {
        self.check(caller, |roles| self.grants(roles, KeyAccess::Read, &key_range(key, end)))
    }

    pub(crate) fn check_watch(&self, caller: Option<&Caller>, range: &KeyRange) -> Checked {
        self.check(caller, |roles| self.grants(roles, KeyAccess::Read, range))
    }

    /// Checks the right to all keys that are attached to these leases.
    pub(crate) fn check_leases<'a>(
        &self,
        caller: Option<&Caller>,
        access: KeyAccess,
        leases: impl IntoIterator<Item = &'a Lease>,
    ) -> Checked {
        self.check(caller, |roles| {
            // The roles are looked up once, and not at all for a put without a lease.
            let sets = LazyCell::new(|| self.key_sets(roles, access).collect::<Vec<_>>());
            leases
                .into_iter()
                .all(|lease| key_set::covers_keys(&sets, |from| lease.first_key_from(from)))
        })
    }

    fn check_write(&self, caller: Option<&Caller>, range: &KeyRange, prev_kv: bool) -> Checked {
        self.check(caller, |roles| {
            self.grants(roles, KeyAccess::Write, range)
                && (!prev_kv || self.grants(roles, KeyAccess::Read, range))
        })
    }

    /// For calls that concern no keys, etcd has other errors if a certificate names no user.
    fn check_root_or(
        &self,
        caller: Option<&Caller>,
        suffice: impl FnOnce(&[String]) -> bool,
    ) -> Checked {
        self.check(caller, suffice).map_err(|error| match caller {
            Some(Caller::Certificate(name)) if name.is_empty() => ApiError::UserEmpty,
            Some(Caller::Certificate(name)) if !self.data.users.contains_key(name) => {
                ApiError::UserNotFound
            }
            _ => error,
        })
    }

    /// Lets root pass, and other users if their roles suffice.
    fn check(&self, caller: Option<&Caller>, suffice: impl FnOnce(&[String]) -> bool) -> Checked {
        let Rights::OfRoles(roles) = self.rights(caller)? else { return Ok(()) };
        if suffice(roles) { Ok(()) } else { Err(ApiError::PermissionDenied) }
    }

    fn rights(&self, caller: Option<&Caller>) -> Result<Rights<'_>, ApiError> {
        if !self.is_enabled() {
            return Ok(Rights::All);
        }
        let name = match caller.ok_or(ApiError::UserEmpty)? {
            Caller::Member(_) => return Ok(Rights::All),
            Caller::User(login) if !self.is_valid(login) => return Err(ApiError::InvalidAuthToken),
            Caller::User(Login { user, .. }) | Caller::Certificate(user) => user,
        };
        Ok(match self.data.users.get(name) {
            Some(user) if user.has_role(ROOT) => Rights::All,
            Some(user) => Rights::OfRoles(&user.roles),
            None => Rights::OfRoles(&[]),
        })
    }

    fn grants(&self, roles: &[String], access: KeyAccess, range: &KeyRange) -> bool {
        key_set::covers(self.key_sets(roles, access), range)
    }

    fn key_sets(&self, roles: &[String], access: KeyAccess) -> impl Iterator<Item = &KeySet> {
        let known = roles.iter().filter_map(|role| self.keys_by_role.get(role));
        known.map(move |keys| match access {
            KeyAccess::Read => &keys.readable,
            KeyAccess::Write => &keys.writable,
        })
    }
}

impl State {
    pub(crate) fn authorize(&self, caller: Option<&Caller>, operation: &Operation) -> Checked {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        match operation {
            Operation::Put(it) => self.authorize_put(caller, it),
            Operation::DeleteRange(it) => self.authorize_delete(caller, it),
            Operation::Txn(it) => self.authorize_txn(caller, it),
            Operation::LeaseGrant(_) => self.auth.check_authenticated(caller),
            Operation::LeaseRevoke(it) => self.authorize_lease_use(caller, it.id),
            Operation::Compact(_)
            | Operation::Alarm(_)
            | Operation::Auth(_)
            | Operation::Downgrade(_) => self.auth.check_root(caller),
            // No request of a client can contain these.
            Operation::Publish(_)
            | Operation::IssueToken(_)
            | Operation::RaiseFormat(_)
            | Operation::Move(_) => Ok(()),
        }
    }

    /// Checks both branches, so that a refusal does not reveal the result of the comparisons.
    pub(crate) fn authorize_txn(&self, caller: Option<&Caller>, txn: &TxnRequest) -> Checked {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        for it in &txn.compare {
            self.auth.check_read(caller, &it.key, &it.range_end)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
            Some(Request::RequestRange(it)) => self.auth.check_read(caller, &it.key, &it.range_end),
            Some(Request::RequestPut(it)) => self.authorize_put(caller, it),
            Some(Request::RequestDeleteRange(it)) => self.authorize_delete(caller, it),
            Some(Request::RequestTxn(it)) => self.authorize_txn(caller, it),
            None => Ok(()),
        })
    }

    /// Checks the right to renew or revoke a lease, or to attach a key to it.
    pub(crate) fn authorize_lease_use(&self, caller: Option<&Caller>, id: i64) -> Checked {
        self.auth.check_leases(caller, KeyAccess::Write, self.lease(id))
    }

    fn authorize_put(&self, caller: Option<&Caller>, it: &PutRequest) -> Checked {
        self.auth.check_write(caller, &KeyRange::One(it.key.clone()), it.prev_kv)?;
        self.authorize_lease_use(caller, it.lease)
    }

    fn authorize_delete(&self, caller: Option<&Caller>, it: &DeleteRangeRequest) -> Checked {
        self.auth.check_write(caller, &key_range(&it.key, &it.range_end), it.prev_kv)
    }
}
