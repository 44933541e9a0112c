//! JSON web tokens: who the user is and the auth revision stand in the token, signed, so that no member has to remember
//! it. (etcd: `server/auth/jwt.go`, `server/auth/options.go`.)
//!
//! ```text
//! {"alg":"ES256","typ":"JWT"} . {"username":"u","revision":7,"exp":1700000000} . signature
//! ```

use std::{
    collections::BTreeMap,
    fs, io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jwt::{Method, MethodError};
use proto::{EtcdError, command::AuthInfo};
use serde_json::json;

const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);
const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// Why there are no such tokens.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error("auth: invalid auth options: ttl={0} is no duration")]
    Ttl(String),
    #[error("auth: invalid auth options: {path}: {error}")]
    File { path: String, error: io::Error },
    #[error("auth: invalid auth options: sign-method={0:?}: auth: invalid auth signature method")]
    Method(String),
    #[error("auth: missing key data")]
    MissingKey,
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    #[error("{path}: no key for {method}: {detail}")]
    Key { path: String, method: String, detail: String },
}

pub struct Jwt {
    method: Method,
    ttl: Duration,
}

impl Jwt {
    /// `options` are those behind `jwt`, by name.
    pub fn new(options: &BTreeMap<&str, &str>) -> Result<Jwt, JwtError> {
        for name in options.keys().filter(|name| !OPTIONS.contains(name)) {
            tracing::warn!(option = name, "unknown JWT option");
        }
        let given = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let ttl = match given("ttl") {
            Some(text) => flags::duration(text).ok_or_else(|| JwtError::Ttl(text.into()))?,
            None => TTL_DEFAULT,
        };
        let public = given("pub-key").map(read_key).transpose()?;
        let private = given("priv-key").map(read_key).transpose()?;
        let name = given("sign-method").unwrap_or_default();
        let wrong_key = |option, detail| JwtError::Key {
            path: given(option).unwrap_or_default().into(),
            method: name.into(),
            detail,
        };
        let method = Method::new(name, private.as_deref(), public.as_deref()).map_err(|error| match error {
            MethodError::UnknownAlgorithm => JwtError::Method(name.into()),
            MethodError::MissingKey => JwtError::MissingKey,
            MethodError::KeyMismatch => JwtError::KeyMismatch,
            MethodError::PrivateKey(detail) => wrong_key("priv-key", detail),
            MethodError::PublicKey(detail) => wrong_key("pub-key", detail),
        })?;
        Ok(Jwt { method, ttl })
    }

    /// Whose token it is; None when it is not signed by the right key, is no token of etcd's, or has run out.
    pub fn info(&self, token: &str) -> Option<AuthInfo> {
        self.info_at(token, now())
    }

    fn info_at(&self, token: &str, now: Duration) -> Option<AuthInfo> {
        let claims = self.method.verify(token)?;
        let time = |name: &str| match claims.get(name) {
            None => Some(None),
            Some(time) => time.as_f64().map(Some),
        };
        let now = now.as_secs_f64();
        if time("exp")?.is_some_and(|exp| now >= exp) || time("nbf")?.is_some_and(|nbf| now < nbf) {
            return None;
        }
        let username = claims.get("username")?.as_str()?.to_string();
        Some(AuthInfo { username, revision: claims.get("revision")?.as_f64()? as u64 })
    }

    pub fn issue(&self, name: &str, revision: u64) -> Result<String, EtcdError> {
        let claims = json!({"username": name, "revision": revision, "exp": (now() + self.ttl).as_secs()});
        let token = self.method.sign(&claims).inspect_err(|error| tracing::error!(%error, "cannot sign a token"));
        token.ok().flatten().ok_or(EtcdError::VerifyOnly)
    }
}

fn read_key(path: &str) -> Result<Vec<u8>, JwtError> {
    fs::read(path).map_err(|error| JwtError::File { path: path.into(), error })
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests;
