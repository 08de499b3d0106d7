//! Logs in with a user's password, and attaches the token to calls.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_io::proto::etcdserverpb::AuthenticateRequest;
use quorate_io::proto::etcdserverpb::auth_client::AuthClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use super::{Client, ClientError, Refusal};

const CALL_NAME: &str = "login";
const TIMED_OUT_CALL_NAME: &str = "login, which needs a quorum,";

impl ClientError {
    /// Whether a call was not sent because the login before it took too long.
    pub fn is_login_timeout(&self) -> bool {
        matches!(self, ClientError::Timeout { call: TIMED_OUT_CALL_NAME, .. })
    }
}

/// A user's name and password. Clones share the token of the last login.
#[derive(Clone)]
pub struct Credentials {
    user: String,
    password: String,
    last_token: Arc<Mutex<Option<Token>>>,
    logs_in_on_demand: bool,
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
pub struct Token(Option<AsciiMetadataValue>);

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

impl Client {
    /// Like [`Client::open_channel`], with the token of a new login. The token is never replaced,
    /// so a stream that has failed needs a new channel.
    ///
    /// # Errors
    ///
    /// As [`Client::log_in`].
    pub async fn open_authenticated_channel(
        &self,
        endpoint: &str,
    ) -> Result<TokenChannel, ClientError> {
        let channel = self.open_channel(endpoint).map_err(|source| ClientError::Unreachable {
            call: "connect",
            endpoint: endpoint.to_owned(),
            source,
        })?;
        Ok(TokenChannel::new(channel, self.log_in(endpoint).await?))
    }

    /// Gets a new token. There is none if the client has no credentials, or if authentication is
    /// disabled.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`], such as [`Refusal::WrongPassword`]. A login needs a quorum.
    pub async fn log_in(&self, endpoint: &str) -> Result<Token, ClientError> {
        let Some(Credentials { user, password, last_token, .. }) = &self.credentials else {
            return Ok(Token::default());
        };
        let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
        let send = |channel| async { AuthClient::new(channel).authenticate(request).await };
        let token = match self.call_once(CALL_NAME, endpoint, Token::default(), send).await {
            Err(error) if error.refusal() == Some(Refusal::AuthDisabled) => Token::default(),
            Err(ClientError::Timeout { endpoint, after, .. }) => {
                return Err(ClientError::Timeout { call: TIMED_OUT_CALL_NAME, endpoint, after });
            }
            answer => {
                let mut token: AsciiMetadataValue =
                    answer?.token.parse().map_err(|_| ClientError::BadAnswer {
                        call: CALL_NAME,
                        endpoint: endpoint.to_owned(),
                        what: "the token cannot be sent in a header".to_owned(),
                    })?;
                // This also hides it from `Debug`.
                token.set_sensitive(true);
                Token(Some(token))
            }
        };
        *last_token.lock() = Some(token.clone());
        Ok(token)
    }

    /// Logs in at the first of these endpoints that lets it. The token is valid at all members.
    ///
    /// # Errors
    ///
    /// As [`Client::log_in`].
    pub async fn log_in_anywhere(&self, endpoints: &[String]) -> Result<(), ClientError> {
        self.first_success(CALL_NAME, endpoints, |it| self.log_in(it)).await.map(drop)
    }

    /// Makes a call on one endpoint. `call` is its name in errors. If the token is refused, the call
    /// had no effect, and is repeated once after a new login.
    pub(super) async fn call<T, Fut>(
        &self,
        call: &'static str,
        endpoint: &str,
        send: impl FnOnce(TokenChannel) -> Fut + Clone,
    ) -> Result<T, ClientError>
    where
        Fut: Future<Output = tonic::Result<tonic::Response<T>>>,
    {
        let last_token = self.credentials.as_ref().and_then(|it| it.last_token.lock().clone());
        if self.credentials.as_ref().is_some_and(|it| !it.logs_in_on_demand) {
            let anonymous = self.call_once(call, endpoint, Token::default(), send.clone()).await;
            let needs_token = anonymous.as_ref().is_err_and(ClientError::is_unauthorized);
            let Some(token) = last_token.filter(|_| needs_token) else { return anonymous };
            return match self.call_once(call, endpoint, token, send).await {
                // The refusal shows that the member runs, and is only behind the login.
                Err(ClientError::Timeout { .. }) => anonymous,
                result => result,
            };
        }
        if let Some(token) = last_token {
            match self.call_once(call, endpoint, token, send.clone()).await {
                Err(error) if error.refusal() == Some(Refusal::AuthRequired) => {}
                // A member holds a call back until it has applied the login. In a cluster that was
                // recovered since, it never does.
                Err(error @ ClientError::Timeout { .. }) => {
                    self.credentials.iter().for_each(|it| *it.last_token.lock() = None);
                    return Err(error);
                }
                result => return result,
            }
        }
        let token = self.log_in(endpoint).await?;
        self.call_once(call, endpoint, token, send).await
    }
}
