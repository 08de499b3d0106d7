//! JSON Web Tokens (RFC 7519) with etcd's claims, and the setting that configures them.
//!
//! Source: etcd's `auth/jwt.go` and `auth/options.go`.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_io::clock::Clock;
use quorate_io::tls::{SignMethod, TlsError, TlsFile, TokenKey};
use quorate_types::parse_duration_nanos;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::login::token_digest;
use crate::api_error::ApiError;
use crate::apply::Login;
use crate::logins::DEFAULT_TOKEN_TTL;
use crate::platform::locks::Mutex;

/// A longer token is invalid. `serde_json` limits the nesting of its parts to 128 levels.
const MAX_TOKEN_BYTES: usize = 16 << 10;
/// The most tokens whose signatures are remembered as valid.
const MAX_CACHED_TOKENS: usize = 4096;

/// The options in `--auth-token jwt,...`.
#[derive(Clone, Debug)]
pub struct JwtSettings {
    method: SignMethod,
    private_key: Option<TlsFile>,
    public_key: Option<TlsFile>,
    ttl: Duration,
}

impl JwtSettings {
    /// Parses `--auth-token` without reading files. Returns `None` for simple tokens.
    ///
    /// # Errors
    ///
    /// The first option that is unknown, invalid, repeated or missing.
    pub fn parse(value: &str) -> Result<Option<JwtSettings>, TlsError> {
        let error = |what: &str| TlsError::new("auth-token", value, what);
        let mut parts = value.split(',').map(str::trim);
        match parts.next() {
            Some("simple" | "") => return Ok(None),
            Some("jwt") => {}
            _ => return Err(error("write simple, or jwt,sign-method=RS256,priv-key=FILE")),
        }
        let mut options = HashMap::new();
        for part in parts {
            let Some((name @ ("sign-method" | "priv-key" | "pub-key" | "ttl"), value)) =
                part.split_once('=')
            else {
                let known = "sign-method=, priv-key=, pub-key= or ttl=";
                return Err(error(&format!("the option {part:?} is unknown; write {known}")));
            };
            if options.insert(name, value).is_some() {
                return Err(error(&format!("{name} is given twice; remove one")));
            }
        }
        options.retain(|_, value| !value.is_empty());
        let method = options.get("sign-method").and_then(|it| SignMethod::by_name(it));
        let method = method
            .ok_or_else(|| error(&format!("set sign-method to one of {}", SignMethod::names())))?;
        let ttl = options.get("ttl").map_or(Some(DEFAULT_TOKEN_TTL), |it| {
            Some(Duration::from_nanos(parse_duration_nanos(it)?.try_into().ok()?))
        });
        let ttl = ttl.filter(|it| it.as_secs() > 0);
        let ttl = ttl.ok_or_else(|| error("set ttl to at least a second, such as ttl=10m"))?;
        let file = |name, setting| options.get(name).map(|it| TlsFile { setting, path: it.into() });
        let private_key = file("priv-key", "auth-token: priv-key");
        let public_key = file("pub-key", "auth-token: pub-key");
        if private_key.is_none() && public_key.is_none() {
            return Err(error("add priv-key=FILE, or leave it out for simple tokens"));
        }
        Ok(Some(JwtSettings { method, private_key, public_key, ttl }))
    }

    /// Reads the keys.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or its key does not fit the method or the other key.
    pub fn load(&self) -> Result<Jwt, TlsError> {
        let key = TokenKey::load(self.method, self.private_key.as_ref(), self.public_key.as_ref())?;
        Ok(Jwt { settings: self.clone(), key, verified: Mutex::default() })
    }
}

/// Signs and verifies tokens.
pub struct Jwt {
    settings: JwtSettings,
    key: TokenKey,
    /// The claims of tokens by their digest, because a signature costs more than the rest of a call.
    verified: Mutex<HashMap<Vec<u8>, Claims>>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

#[derive(Clone, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    /// The end and the beginning of the validity, in seconds since 1970.
    exp: Option<f64>,
    nbf: Option<f64>,
}

impl Jwt {
    pub(super) fn sign(&self, Login { user, revision }: Login) -> Result<String, ApiError> {
        let expiry = Clock.now().0.div_ceil(1000) + self.settings.ttl.as_secs();
        let header = json!({ "alg": self.settings.method.name(), "typ": "JWT" });
        let claims = json!({ "exp": expiry, "revision": revision, "username": user });
        let message = [header, claims].map(|it| BASE64.encode(it.to_string())).join(".");
        let signature = self.key.sign(message.as_bytes()).ok_or(ApiError::VerifyOnlyKey)?;
        Ok(format!("{message}.{}", BASE64.encode(signature)))
    }

    /// The login that a token stands for; `None` if the token is invalid or has expired.
    pub(super) fn verify(&self, token: &[u8]) -> Option<Login> {
        let digest = token_digest(token);
        let cached = self.verified.lock().get(&digest).cloned();
        let Claims { username, revision, exp, nbf } = cached.or_else(|| {
            let claims = self.verify_signature(token)?;
            let mut verified = self.verified.lock();
            if verified.len() == MAX_CACHED_TOKENS {
                verified.clear();
            }
            verified.insert(digest, claims.clone());
            Some(claims)
        })?;
        let now = Duration::from_millis(Clock.now().0).as_secs_f64();
        let is_current = exp.is_none_or(|it| now < it) && nbf.is_none_or(|it| it <= now);
        is_current.then_some(Login { user: username, revision })
    }

    /// The configured method is used, whatever the token's header says (RFC 8725 §3.1).
    fn verify_signature(&self, token: &[u8]) -> Option<Claims> {
        let token = str::from_utf8(token).ok().filter(|it| it.len() <= MAX_TOKEN_BYTES)?;
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let is_valid = self.key.verify(message.as_bytes(), &BASE64.decode(signature).ok()?)
            && decode_part::<Header>(header)?.alg == self.settings.method.name();
        if is_valid { decode_part(claims) } else { None }
    }
}

fn decode_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("settings", &self.settings).finish_non_exhaustive()
    }
}
