//! The clients with which a host observes the members, as root by a certificate or by a password.

use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_agent::passwords::read_password;
use quorate_client::{Client, ClientError, Credentials, Refusal, Status, TimeLimit};
use quorate_cluster::{CallRefusal, Timestamp};
use quorate_io::clock::Clock;
use quorate_io::tls::Tls;
use quorate_reconcile::membership::authorization_refusal;

use super::survey::ANSWER_TIMEOUT;

/// The pause after a login. One that times out makes its survey too old to act on.
const LOGIN_PAUSE_MS: u64 = 3_000;

pub(crate) struct MemberClients {
    /// Both share their connections, so that neither needs a handshake within a lease.
    pub(crate) for_status: Client,
    pub(crate) for_list: Client,
    password: Option<String>,
    pub(crate) credentials: Option<Credentials>,
    /// Why the file with the password cannot be read. The former password is then kept.
    pub(crate) password_problem: Option<String>,
    logged_in_at: Option<Timestamp>,
    /// Whether members refuse calls only because there is no quorum to log in with.
    pub(crate) is_login_unanswered: bool,
    /// Why the last login was refused. The calls without a token only say that they need one.
    pub(crate) login_refusal: Option<CallRefusal>,
}

impl fmt::Debug for MemberClients {
    /// Leaves out the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberClients").finish_non_exhaustive()
    }
}

impl MemberClients {
    pub(crate) fn new() -> MemberClients {
        let for_list = Client::new(ANSWER_TIMEOUT * 3);
        MemberClients {
            for_status: for_list.sharing_connections(TimeLimit::Fixed(ANSWER_TIMEOUT)),
            for_list,
            password: None,
            credentials: None,
            password_problem: None,
            logged_in_at: None,
            is_login_unanswered: false,
            login_refusal: None,
        }
    }

    /// A client with the same identity and a login of its own, so that it can call another cluster.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Client {
        self.for_list.with_timeout(timeout).with_credentials(
            self.password.as_ref().map(|password| Credentials::new("root", password)),
        )
    }

    /// Calls the members with this certificate from now on.
    pub(crate) fn set_tls(&mut self, root: &Tls) {
        self.for_list.set_tls(root.clone());
        self.derive_status_client();
    }

    fn derive_status_client(&mut self) {
        let passive = self.credentials.clone().map(Credentials::without_logins);
        self.for_status = self
            .for_list
            .sharing_connections(TimeLimit::Fixed(ANSWER_TIMEOUT))
            .with_credentials(passive);
    }

    /// Logs in with the password in this file from now on.
    pub(crate) fn load_password(&mut self, file: Option<&str>) {
        let read = file.map(read_password).transpose().map_err(|error| error.to_string());
        let read = read.map(|password| password.map(quorate_reconcile::auth::Password::into_text));
        self.password_problem =
            read.as_ref().err().map(|why| format!("spec.hosts.rootPasswordFile: {why}"));

        let Some(password) = read.ok().filter(|password| *password != self.password) else {
            return;
        };
        self.credentials = password.as_ref().map(|password| Credentials::new("root", password));
        self.password = password;
        self.for_list = self.for_list.clone().with_credentials(self.credentials.clone());
        self.derive_status_client();
    }

    /// Asks each member for its status. Newer etcds want a token for that, and forget it in a restart.
    pub(crate) async fn read_statuses(
        &mut self,
        urls: &[String],
        limit: TimeLimit,
    ) -> Vec<Result<Status, ClientError>> {
        let client = self.for_status.sharing_connections(limit);
        let read = || join_all(urls.iter().map(|url| client.status(url)));
        let answers = read().await;

        let mut refusals = answers.iter().filter_map(|answer| answer.as_ref().err()?.refusal());
        let needs_login = refusals
            .any(|refusal| matches!(refusal, Refusal::AuthRequired | Refusal::PermissionDenied));
        if self.credentials.is_none() || !needs_login {
            self.is_login_unanswered = false;
            self.login_refusal = None;
        } else if self.logged_in_at.is_none_or(|at| Clock.steady_now().since(at) >= LOGIN_PAUSE_MS)
        {
            let login = self.for_list.log_in_anywhere(urls).await;
            self.logged_in_at = Some(Clock.steady_now());
            self.login_refusal = login.as_ref().err().and_then(authorization_refusal);
            self.is_login_unanswered = login.is_err() && self.login_refusal.is_none();
            if login.is_ok() {
                return read().await;
            }
        }
        answers
    }
}
