//! A user's password, and the token that is sent with calls after a login.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// A user's name and password. Clones share the token of the last login.
#[derive(Clone)]
pub struct Credentials {
    pub(super) user: String,
    pub(super) password: String,
    pub(super) last_token: Arc<Mutex<Option<Token>>>,
    pub(super) logs_in_on_demand: bool,
}

impl Credentials {
    /// Credentials that have not been used yet.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Credentials {
        Credentials {
            user: user.into(),
            password: password.into(),
            last_token: Arc::default(),
            logs_in_on_demand: true,
        }
    }

    /// The user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The same credentials for calls that send the last token if they need one, and never log in. A
    /// learner refuses a login, and a member without a quorum does not answer it.
    #[must_use]
    pub fn without_logins(self) -> Credentials {
        Credentials { logs_in_on_demand: false, ..self }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The token that is sent with calls. The default is none, for a cluster without authentication.
#[derive(Clone, Debug, Default)]
pub struct Token(pub(super) Option<AsciiMetadataValue>);

impl Token {
    /// The value of the header `token`.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        self.0.as_ref().map(AsciiMetadataValue::as_bytes)
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: tonic::Request<()>) -> tonic::Result<tonic::Request<()>> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A channel that sends a token with each call.
pub type TokenChannel = InterceptedService<Channel, Token>;
