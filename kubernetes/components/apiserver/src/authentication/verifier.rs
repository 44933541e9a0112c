//! Verifies an OIDC ID token: its signature, validity period and audience.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jwt::{PublicKey, Token};
use parking_lot::RwLock;
use schema::{ObjectExt, time::Time};
use serde_json::Value;

use crate::outbound::{WebhookError, webhook_client::WebhookClient};

/// For each request to an issuer, as upstream.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum interval between JWKS fetches, which a token with an unknown key triggers.
const REFETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Why an ID token is rejected.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("oidc: malformed jwt: unexpected signature algorithm {algorithm:?}; expected {allowed:?}")]
    Algorithm { algorithm: String, allowed: Vec<String> },
    #[error("fetching keys {0}")]
    FetchKeys(#[source] Box<VerifyError>),
    #[error(transparent)]
    Request(#[from] WebhookError),
    #[error("oidc: issuer did not match the issuer returned by provider: {0:?}")]
    IssuerMismatch(String),
    #[error("failed to verify signature: failed to verify id token signature")]
    Signature,
    #[error("oidc: token is expired")]
    Expired,
    #[error("oidc: current time is before the nbf (not before) time")]
    NotYetValid,
    #[error("oidc: expected audience in {expected:?} got {found}")]
    Audience { expected: Vec<String>, found: Value },
    #[error("oidc: source does not exist")]
    UnknownSource,
    #[error("oidc: failed to unmarshal claims: {0} is no number")]
    NotNumber(String),
}

/// The requirements for tokens, and the HTTP client for their issuers.
pub struct Requirements {
    pub audiences: Vec<String>,
    /// The allowed signing algorithms. If it is empty, all supported algorithms are allowed.
    pub algorithms: Vec<String>,
    pub remote: WebhookClient,
}

/// Verifies tokens against the cached JWKS of one issuer.
pub struct Verifier {
    pub url: String,
    discovery: String,
    keys: RwLock<Arc<Vec<PublicKey>>>,
    /// The time of the last fetch. The lock is held during a fetch, so that concurrent requests wait for its result.
    last_fetch: tokio::sync::Mutex<Option<Instant>>,
}

impl Verifier {
    /// If `discovery` is empty, the issuer's well-known URL is used.
    pub fn new(url: &str, discovery: &str) -> Verifier {
        let discovery = match discovery {
            "" => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            given => given.to_owned(),
        };
        Verifier { url: url.to_owned(), discovery, keys: RwLock::default(), last_fetch: tokio::sync::Mutex::default() }
    }

    pub async fn verify(&self, token: &Token<'_>, requirements: &Requirements, now: Time) -> Result<(), VerifyError> {
        let algorithm = &token.algorithm;
        let allowed = &requirements.algorithms;
        if !allowed.is_empty() && !allowed.contains(algorithm) {
            return Err(VerifyError::Algorithm { algorithm: algorithm.clone(), allowed: allowed.clone() });
        }
        let mut keys = self.keys.read().clone();
        if !is_signed(&keys, token) {
            keys = self.refresh(&requirements.remote).await.map_err(|error| VerifyError::FetchKeys(Box::new(error)))?;
            if !is_signed(&keys, token) {
                return Err(VerifyError::Signature);
            }
        }
        check(&token.claims, &requirements.audiences, now)
    }

    /// Fetches the JWKS, unless the last fetch was recent.
    async fn refresh(&self, remote: &WebhookClient) -> Result<Arc<Vec<PublicKey>>, VerifyError> {
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_some_and(|last_fetch| last_fetch.elapsed() < REFETCH_INTERVAL_MIN) {
            return Ok(self.keys.read().clone());
        }
        let keys = self.fetch(remote).await;
        *last_fetch = Some(Instant::now());
        keys
    }

    /// Fetches the discovery document.
    pub async fn discover(&self, remote: &WebhookClient) -> Result<Value, VerifyError> {
        let configuration = remote.get(&self.discovery, TIMEOUT).await?;
        if configuration.text("/issuer") != self.url {
            let issuer = configuration.text("/issuer");
            return Err(VerifyError::IssuerMismatch(issuer.to_owned()));
        }
        Ok(configuration)
    }

    async fn fetch(&self, remote: &WebhookClient) -> Result<Arc<Vec<PublicKey>>, VerifyError> {
        let configuration = self.discover(remote).await?;
        let keys = remote.get(configuration.text("/jwks_uri"), TIMEOUT).await?;
        let keys: Arc<Vec<PublicKey>> = Arc::new(keys.items("/keys").iter().filter_map(PublicKey::from_jwk).collect());
        *self.keys.write() = keys.clone();
        Ok(keys)
    }
}

fn is_signed(keys: &[PublicKey], token: &Token<'_>) -> bool {
    keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).any(|key| key.verifies(token))
}

fn check(claims: &Value, audiences: &[String], now: Time) -> Result<(), VerifyError> {
    let now = now.unix_timestamp() as f64;
    let expires = seconds(claims, "exp")?;
    let not_before = seconds(claims, "nbf")?;
    let _issued = seconds(claims, "iat")?;
    if !expires.is_some_and(|expires| now < expires) {
        return Err(VerifyError::Expired);
    }
    if not_before.is_some_and(|not_before| now + 60.0 < not_before) {
        return Err(VerifyError::NotYetValid);
    }
    let is_ours = |audience: &Value| audiences.iter().any(|own| audience == own);
    if !is_ours(&claims["aud"]) && !claims.items("/aud").iter().any(is_ours) {
        return Err(VerifyError::Audience { expected: audiences.to_vec(), found: claims["aud"].clone() });
    }
    // Every distributed claim must name an existing source.
    let has_source = |name: &Value| name.as_str().is_some_and(|name| claims["_claim_sources"].get(name).is_some());
    match &claims["_claim_names"] {
        Value::Null => Ok(()),
        Value::Object(names) if names.values().all(has_source) => Ok(()),
        _ => Err(VerifyError::UnknownSource),
    }
}

/// Parses a NumericDate claim. Some issuers encode the number as a string.
fn seconds(claims: &Value, name: &str) -> Result<Option<f64>, VerifyError> {
    let seconds = match &claims[name] {
        Value::Null if name == "nbf" || claims.get(name).is_none() => return Ok(None),
        Value::String(text) => serde_json::from_str(text).ok(),
        other => other.as_f64(),
    };
    seconds.map(Some).ok_or_else(|| VerifyError::NotNumber(name.to_owned()))
}
