//! Logs in with a user's password, and attaches the token to calls.

use quorate_io::proto::etcdserverpb::AuthenticateRequest;
use quorate_io::proto::etcdserverpb::auth_client::AuthClient;
use tonic::metadata::AsciiMetadataValue;

use super::{Client, ClientError, Credentials, Refusal, Token, TokenChannel};

const CALL_NAME: &str = "login";
const TIMED_OUT_CALL_NAME: &str = "login, which needs a quorum,";

impl ClientError {
    /// Whether a call was not sent because the login before it took too long.
    pub fn is_login_timeout(&self) -> bool {
        matches!(self, ClientError::Timeout { call: TIMED_OUT_CALL_NAME, .. })
    }
}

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
