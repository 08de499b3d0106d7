//! A discovery service that speaks etcd's v3 API, at the URLs in `--discovery-endpoints`.

use std::error::Error;

use quorate_client::Client;
use quorate_cluster::{ExitKind, MemberId};
use quorate_io::proto::etcdserverpb::auth_client::AuthClient;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::{AuthenticateRequest, PutRequest, RangeRequest};
use quorate_io::proto::mvccpb::KeyValue;
use quorate_io::tls::{KeyPairFiles, ServerTrust, Tls, TlsFile, TlsSettings};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::Failure;
use super::registry::{MAX_ANSWER_BYTES, Registration, Registry};
use crate::refusal::{StartRefusal, refusal};
use crate::settings::discovery::{CA_FILE, CERT_FILE, KEY_FILE, Login, V3Settings};

pub(super) struct Service<'a> {
    settings: &'a V3Settings,
    client: Client,
    /// The position of the endpoint in use. After a failure, the next one is used.
    endpoint: usize,
    session: Option<Session>,
}

struct Session {
    channel: Channel,
    auth_token: Option<AsciiMetadataValue>,
}

impl Service<'_> {
    pub(super) fn new(settings: &V3Settings) -> Result<Service<'_>, StartRefusal> {
        let file = |setting, path: &String| TlsFile { setting, path: path.into() };
        let pair = |(certificate, key): &(String, String)| KeyPairFiles {
            certificate: file(CERT_FILE, certificate),
            key: file(KEY_FILE, key),
        };
        let mut tls = TlsSettings {
            client_pairs: settings.key_pair.iter().map(pair).collect(),
            ca_files: settings.ca_file.iter().map(|it| file(CA_FILE, it)).collect(),
            ..TlsSettings::default()
        };
        if settings.skips_verification {
            tls.server_trust = ServerTrust::Unverified;
        }
        let tls = Tls::load(tls).map_err(|it| refusal(ExitKind::BadConfig, it.to_string()))?;
        // A client has half of its time to connect.
        let client = Client::with_tls(2 * settings.dial_timeout, tls);
        Ok(Service { settings, client, endpoint: 0, session: None })
    }

    fn key(&self, path: &str) -> String {
        format!("/_etcd/registry/{}/{path}", self.settings.token.trim_matches('/'))
    }

    async fn open_session(&self, endpoint: &str) -> Result<Session, Status> {
        let channel = self.client.open_channel(endpoint).map_err(Status::from_error)?;
        let Some(Login { name, password }) = self.settings.login.clone() else {
            return Ok(Session { channel, auth_token: None });
        };
        let request = AuthenticateRequest { name, password };
        let auth_token = match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(response) => response.into_inner().token.parse().ok(),
            Err(status) if status.message().ends_with("authentication is not enabled") => None,
            Err(status) => return Err(status),
        };
        Ok(Session { channel, auth_token })
    }

    async fn call<M, T>(
        &mut self,
        message: M,
        send: impl AsyncFnOnce(KvClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let V3Settings { endpoints, dial_timeout, request_timeout, .. } = self.settings;
        let endpoint = &endpoints[self.endpoint];
        let call = async {
            let session = match self.session.take() {
                Some(session) => session,
                None => self.open_session(endpoint).await?,
            };
            let mut request = Request::new(message);
            if let Some(token) = &session.auth_token {
                request.metadata_mut().insert("token", token.clone());
            }
            let client = KvClient::new(session.channel.clone());
            let response =
                send(client.max_decoding_message_size(MAX_ANSWER_BYTES), request).await?;
            self.session = Some(session);
            Ok(response.into_inner())
        };
        let result = tokio::time::timeout(*dial_timeout + *request_timeout, call).await;
        result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))).map_err(|status| {
            self.endpoint = (self.endpoint + 1) % endpoints.len();
            to_failure(endpoint, &status)
        })
    }

    async fn range(&mut self, key: String, end: String) -> Result<Vec<KeyValue>, Failure> {
        let request =
            RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() };
        Ok(self.call(request, async |mut client, it| client.range(it).await).await?.kvs)
    }
}

fn to_failure(endpoint: &str, status: &Status) -> Failure {
    let cause = std::iter::successors(status.source(), |&it| it.source()).last();
    let what = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
    if status.code() == Code::PermissionDenied
        || ["authentication failed", "user name is empty"].iter().any(|it| what.contains(it))
    {
        return Failure::bad_config(format!(
            "the discovery service at {endpoint} answers {what:?}; check discovery-user, \
             discovery-password and the user's permissions"
        ));
    }
    Failure::Retry(format!("{endpoint}: {what}"))
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Registry for Service<'_> {
    async fn read_size(&mut self) -> Result<String, Failure> {
        let key = self.key("_config/size");
        let found = self.range(key.clone(), String::new()).await?;
        found.first().map(|it| to_text(&it.value)).ok_or_else(|| {
            Failure::bad_config(format!(
                "discovery: size key not found; check discovery-token, or set the number of \
                 members at the discovery service: etcdctl put {key} 3"
            ))
        })
    }

    async fn read_registrations(&mut self) -> Result<Vec<Registration>, Failure> {
        // The character after `/` is `0`, so this range has all keys below `members/`.
        let found = self.range(self.key("members/"), self.key("members0")).await?;
        let registration = |it: &KeyValue| Registration {
            key: to_text(&it.key),
            value: to_text(&it.value),
            created: it.create_revision,
        };
        Ok(found.iter().map(registration).collect())
    }

    async fn register(&mut self, member: MemberId, value: &str) -> Result<(), Failure> {
        let key = self.key(&format!("members/{member}")).into();
        let request = PutRequest { key, value: value.to_owned().into(), ..PutRequest::default() };
        self.call(request, async |mut client, it| client.put(it).await).await.map(drop)
    }
}
