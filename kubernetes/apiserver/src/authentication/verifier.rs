//! Whether a token is of an OpenID Connect issuer, valid now, and meant for this cluster.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use schema::{ObjectExt, time::Time};
use serde_json::Value;

use super::jwt::{PublicKey, Token};
use crate::remote::Remote;

pub const TIMEOUT: Duration = Duration::from_secs(10);
/// An unknown key is reason to ask again, but not more often than this.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// What is demanded of tokens, and how their issuers are reached.
pub struct Demands {
    pub audiences: Vec<String>,
    /// How tokens may be signed; in any known way if this is empty.
    pub algorithms: Vec<String>,
    pub remote: Remote,
}

/// The keys of one issuer.
pub struct Verifier {
    pub url: String,
    discovery: String,
    keys: RwLock<Arc<Vec<PublicKey>>>,
    /// When the issuer was last asked. Locked meanwhile, so that other requests wait for its answer.
    asked: tokio::sync::Mutex<Option<Instant>>,
}

impl Verifier {
    /// `discovery` is empty for the usual place.
    pub fn new(url: &str, discovery: &str) -> Verifier {
        let discovery = match discovery {
            "" => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            given => given.to_owned(),
        };
        Verifier { url: url.to_owned(), discovery, keys: RwLock::default(), asked: tokio::sync::Mutex::default() }
    }

    pub async fn verify(&self, token: &Token<'_>, demands: &Demands, now: Time) -> Result<(), String> {
        let (algorithm, known) = (&token.algorithm, &demands.algorithms);
        if !known.is_empty() && !known.contains(algorithm) {
            return Err(format!(
                "oidc: malformed jwt: unexpected signature algorithm {algorithm:?}; expected {known:?}"
            ));
        }
        let mut keys = self.keys.read().clone();
        if !is_signed(&keys, token) {
            keys = self.renew(&demands.remote).await.map_err(|error| format!("fetching keys {error}"))?;
            if !is_signed(&keys, token) {
                return Err("failed to verify signature: failed to verify id token signature".into());
            }
        }
        check(&token.claims, &demands.audiences, now)
    }

    /// Asks for the keys, unless that was just done.
    async fn renew(&self, remote: &Remote) -> Result<Arc<Vec<PublicKey>>, String> {
        let mut asked = self.asked.lock().await;
        if asked.is_some_and(|asked| asked.elapsed() < ASK_AGAIN) {
            return Ok(self.keys.read().clone());
        }
        let keys = self.fetch(remote).await;
        *asked = Some(Instant::now());
        keys
    }

    async fn fetch(&self, remote: &Remote) -> Result<Arc<Vec<PublicKey>>, String> {
        let configuration = remote.get(&self.discovery, TIMEOUT).await?;
        if configuration.text("/issuer") != self.url {
            let issuer = configuration.text("/issuer");
            return Err(format!("oidc: issuer did not match the issuer returned by provider: {issuer:?}"));
        }
        let keys = remote.get(configuration.text("/jwks_uri"), TIMEOUT).await?;
        let keys: Arc<Vec<PublicKey>> = Arc::new(keys.items("/keys").iter().filter_map(PublicKey::from_jwk).collect());
        *self.keys.write() = keys.clone();
        Ok(keys)
    }
}

fn is_signed(keys: &[PublicKey], token: &Token<'_>) -> bool {
    keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).any(|key| key.verifies(token))
}

fn check(claims: &Value, audiences: &[String], now: Time) -> Result<(), String> {
    let now = now.unix_timestamp() as f64;
    let [until, from, _issued] = [seconds(claims, "exp")?, seconds(claims, "nbf")?, seconds(claims, "iat")?];
    if !until.is_some_and(|until| now < until) {
        return Err("oidc: token is expired".to_owned());
    }
    if from.is_some_and(|from| now + 60.0 < from) {
        return Err("oidc: current time is before the nbf (not before) time".to_owned());
    }
    let is_ours = |audience: &Value| audiences.iter().any(|own| audience == own);
    if !is_ours(&claims["aud"]) && !claims.items("/aud").iter().any(is_ours) {
        return Err(format!("oidc: expected audience in {audiences:?} got {}", claims["aud"]));
    }
    // Distributed claims, each with the name of its source.
    let has_source = |name: &Value| name.as_str().is_some_and(|name| claims["_claim_sources"].get(name).is_some());
    match &claims["_claim_names"] {
        Value::Null => Ok(()),
        Value::Object(names) if names.values().all(has_source) => Ok(()),
        _ => Err("oidc: source does not exist".to_owned()),
    }
}

/// A claim that is a time. Some issuers write the number as a text.
fn seconds(claims: &Value, name: &str) -> Result<Option<f64>, String> {
    let seconds = match &claims[name] {
        Value::Null if name == "nbf" || claims.get(name).is_none() => return Ok(None),
        Value::String(text) => serde_json::from_str(text).ok(),
        other => other.as_f64(),
    };
    seconds.map(Some).ok_or_else(|| format!("oidc: failed to unmarshal claims: {name} is no number"))
}
