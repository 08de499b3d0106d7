//! Authentication on real nodes, and beside a real etcd.

mod calls;
mod cluster;
mod streams;
mod tokens;

use std::sync::LazyLock;

use bytes::{Buf, BufMut};
use futures_util::stream;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use quorate_io::proto::FILE_DESCRIPTOR_SET;
use quorate_testkit::member::{Engine, Member};
use serde_json::Value;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status, Streaming};

use crate::differential::watches::PATIENCE;

const FAST_HASHES: &str = "--bcrypt-cost=4";
const NO_USER: &str = "InvalidArgument: etcdserver: user name is empty";
const BAD_TOKEN: &str = "Unauthenticated: etcdserver: invalid auth token";
const DENIED: &str = "PermissionDenied: etcdserver: permission denied";

static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    pool.services().flat_map(|it| it.methods().collect::<Vec<_>>()).collect()
});

/// Sends encoded requests, and decodes the responses of a method to JSON without their header.
#[derive(Clone)]
struct JsonCodec(MethodDescriptor);

impl Codec for JsonCodec {
    type Encode = Vec<u8>;
    type Decode = Value;
    type Encoder = JsonCodec;
    type Decoder = JsonCodec;

    fn encoder(&mut self) -> JsonCodec {
        self.clone()
    }

    fn decoder(&mut self) -> JsonCodec {
        self.clone()
    }
}

impl Encoder for JsonCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&request);
        Ok(())
    }
}

impl Decoder for JsonCodec {
    type Item = Value;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Value>, Status> {
        let bytes = from.copy_to_bytes(from.remaining());
        let mut response = DynamicMessage::decode(self.0.output(), bytes).unwrap();
        response.clear_field_by_name("header");
        Ok(Some(serde_json::to_value(response).unwrap()))
    }
}

/// Encodes the fields of a request, which are given as YAML with bytes between backticks.
fn encode_request(method: &MethodDescriptor, fields: &str) -> Vec<u8> {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    let parts = fields.split('`').enumerate().map(|(n, part)| match n % 2 {
        0 => part.to_owned(),
        _ => format!("'{}'", BASE64_STANDARD.encode(part.replace("\\0", "\0"))),
    });
    let json: Value = serde_yaml::from_str(&format!("{{{}}}", parts.collect::<String>())).unwrap();
    DynamicMessage::deserialize(method.input(), json).unwrap().encode_to_vec()
}

/// A client of one member. An empty token stands for none.
#[derive(Clone)]
struct Session {
    channel: tonic::transport::Channel,
    token: String,
}

impl Session {
    fn new(member: &Member, token: &str) -> Session {
        Session { channel: member.channel(), token: token.to_owned() }
    }

    /// Logs in with the password that [`enable_auth`] gives to a user.
    async fn log_in(member: &Member, user: &str) -> Session {
        let fields = format!("name: {user}, password: secret-of-{user}");
        let response = Session::new(member, "").ok("Authenticate", &fields).await;
        Session::new(member, response["token"].as_str().unwrap())
    }

    /// Starts a call of the first method whose full name ends with `name`.
    async fn open(&self, name: &str, fields: &[&str]) -> Result<Streaming<Value>, String> {
        let method = METHODS.iter().find(|it| it.full_name().ends_with(&format!(".{name}")));
        let method = method.expect(name);
        let messages: Vec<_> = fields.iter().map(|it| encode_request(method, it)).collect();
        let mut request = Request::new(stream::iter(messages));
        if !self.token.is_empty() {
            request.metadata_mut().insert("token", self.token.parse().unwrap());
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.unwrap();
        let call = grpc.streaming(request, path.parse().unwrap(), JsonCodec(method.clone()));
        let response = tokio::time::timeout(PATIENCE, call).await.expect(name);
        response.map(tonic::Response::into_inner).map_err(describe)
    }

    /// The first response to one request.
    async fn call(&self, name: &str, fields: &str) -> Result<Value, String> {
        next(&mut self.open(name, &[fields]).await?).await
    }

    async fn ok(&self, name: &str, fields: &str) -> Value {
        self.call(name, fields).await.unwrap_or_else(|it| panic!("{name} {fields}: {it}"))
    }

    async fn error(&self, name: &str, fields: &str) -> String {
        self.call(name, fields).await.expect_err(name)
    }
}

/// The next response. The reason for a cancelled watch is returned like the error of a call.
async fn next(responses: &mut Streaming<Value>) -> Result<Value, String> {
    let response = tokio::time::timeout(PATIENCE, responses.message()).await.unwrap();
    let response = response.map_err(describe)?.unwrap();
    match response["cancelReason"].as_str() {
        Some(it) => Err(it.strip_prefix("rpc error: code = ").expect(it).replace(" desc =", ":")),
        None => Ok(response),
    }
}

fn describe(status: Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Waits until a member serves, whether or not it needs credentials.
async fn wait_ready(member: &Member) {
    let read = async || Session::new(member, "").call("Range", "key: `k`").await;
    member.wait_until(async || read().await.err().is_none_or(|it| it == NO_USER)).await;
    // A new member is a learner until the leader has promoted it.
    let status = async || Session::new(member, "").call("AuthStatus", "").await;
    member.wait_until(async || !status().await.is_err_and(|it| it.contains("learner"))).await;
}

async fn start(engine: Engine, flags: &[&str]) -> Member {
    let member = Member::tuned(engine, "only");
    wait_ready(member.start(flags)).await;
    member
}

/// Adds root, and alice, who may read and write below `app/`. Returns a session of root.
async fn enable_auth(member: &Member) -> Session {
    let anybody = Session::new(member, "");
    for (user, role) in [("root", "root"), ("alice", "app")] {
        anybody.ok("UserAdd", &format!("name: {user}, password: secret-of-{user}")).await;
        anybody.ok("RoleAdd", &format!("name: {role}")).await;
        anybody.ok("UserGrantRole", &format!("user: {user}, role: {role}")).await;
    }
    let grant = "name: app, perm: {permType: READWRITE, key: `app/`, range_end: `app0`}";
    anybody.ok("RoleGrantPermission", grant).await;
    anybody.ok("AuthEnable", "").await;
    Session::log_in(member, "root").await
}
