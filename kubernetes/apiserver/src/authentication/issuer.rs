//! Tokens of OpenID Connect issuers: their keys are asked for, their claims name the user.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use schema::{ObjectExt, time::Time};
use serde_json::Value;

use super::{
    claims::{self, Claims},
    configuration::Entry,
    jwt::{PublicKey, Token},
};
use crate::{
    Network, User, View,
    remote::{Peer, Remote},
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// An unknown key is reason to ask again, but not more often than this.
const ASK_AGAIN: Duration = Duration::from_secs(10);

pub struct JwtIssuer {
    url: String,
    discovery: String,
    audiences: Vec<String>,
    /// How tokens may be signed; in any known way if this is empty.
    algorithms: Vec<String>,
    claims: Claims,
    remote: Remote,
    keys: RwLock<Arc<Vec<PublicKey>>>,
    /// When the issuer was last asked. Locked meanwhile, so that other requests wait for its answer.
    asked: tokio::sync::Mutex<Option<Instant>>,
}

impl JwtIssuer {
    pub fn new(entry: &Entry, algorithms: &[String], view: &Arc<dyn View>) -> Result<Self, String> {
        let (url, authority) = (entry.issuer.url.clone(), &entry.issuer.certificate_authority);
        let discovery = match entry.issuer.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            url => url.to_owned(),
        };
        let ca = (!authority.is_empty()).then(|| authority.as_bytes().to_vec());
        let network = match entry.issuer.egress_selector_type.as_str() {
            "controlplane" => Network::ControlPlane,
            "cluster" => Network::Cluster,
            _ => Network::Outside,
        };
        Ok(Self {
            audiences: entry.issuer.audiences.clone(),
            algorithms: algorithms.to_vec(),
            claims: Claims::new(entry).map_err(|why| format!("issuer {url}: {why}"))?,
            remote: Remote::new(&Peer { url: discovery.clone(), ca, network, ..Peer::default() }, view)?,
            keys: RwLock::default(),
            asked: tokio::sync::Mutex::default(),
            discovery,
            url,
        })
    }

    /// None if another one issued the token.
    pub async fn authenticate(&self, text: &str, now: Time) -> Result<Option<User>, String> {
        let Some(token) = Token::parse(text) else { return Ok(None) };
        if claims::issuer(&token.claims) != self.url {
            return Ok(None);
        }
        let algorithm = &token.algorithm;
        if !self.algorithms.is_empty() && !self.algorithms.contains(algorithm) {
            let known = &self.algorithms;
            return Err(format!(
                "oidc: verify token: oidc: malformed jwt: unexpected signature algorithm {algorithm:?}; expected {known:?}"
            ));
        }
        let mut keys = self.keys.read().clone();
        if !is_signed(&keys, &token) {
            keys = self.renew().await.map_err(|error| format!("oidc: verify token: fetching keys {error}"))?;
            if !is_signed(&keys, &token) {
                return Err(
                    "oidc: verify token: failed to verify signature: failed to verify id token signature".into()
                );
            }
        }
        self.user(&token.claims, now).map(Some)
    }

    /// Asks for the keys, unless that was just done.
    async fn renew(&self) -> Result<Arc<Vec<PublicKey>>, String> {
        let mut asked = self.asked.lock().await;
        if asked.is_some_and(|asked| asked.elapsed() < ASK_AGAIN) {
            return Ok(self.keys.read().clone());
        }
        let keys = self.fetch().await;
        *asked = Some(Instant::now());
        keys
    }

    async fn fetch(&self) -> Result<Arc<Vec<PublicKey>>, String> {
        let configuration = self.remote.get(&self.discovery, TIMEOUT).await?;
        if configuration.text("/issuer") != self.url {
            let issuer = configuration.text("/issuer");
            return Err(format!("oidc: issuer did not match the issuer returned by provider: {issuer:?}"));
        }
        let keys = self.remote.get(configuration.text("/jwks_uri"), TIMEOUT).await?;
        let keys: Arc<Vec<PublicKey>> = Arc::new(keys.items("/keys").iter().filter_map(PublicKey::from_jwk).collect());
        *self.keys.write() = keys.clone();
        Ok(keys)
    }

    fn user(&self, claims: &Value, now: Time) -> Result<User, String> {
        let now = now.unix_timestamp() as f64;
        let [until, from, _issued] = [seconds(claims, "exp")?, seconds(claims, "nbf")?, seconds(claims, "iat")?];
        if !until.is_some_and(|until| now < until) {
            return Err("oidc: verify token: oidc: token is expired".to_owned());
        }
        if from.is_some_and(|from| now + 60.0 < from) {
            return Err("oidc: verify token: oidc: current time is before the nbf (not before) time".to_owned());
        }
        let is_ours = |audience: &Value| self.audiences.iter().any(|own| audience == own);
        if !is_ours(&claims["aud"]) && !claims.items("/aud").iter().any(is_ours) {
            return Err(format!(
                "oidc: verify token: oidc: expected audience in {:?} got {}",
                self.audiences, claims["aud"]
            ));
        }
        self.claims.user(claims)
    }
}

fn is_signed(keys: &[PublicKey], token: &Token<'_>) -> bool {
    keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).any(|key| key.verifies(token))
}

/// A claim that is a time. Some issuers write the number as a text.
fn seconds(claims: &Value, name: &str) -> Result<Option<f64>, String> {
    let seconds = match &claims[name] {
        Value::Null if name == "nbf" || claims.get(name).is_none() => return Ok(None),
        Value::String(text) => serde_json::from_str(text).ok(),
        other => other.as_f64(),
    };
    seconds
        .map(Some)
        .ok_or_else(|| format!("oidc: verify token: oidc: failed to unmarshal claims: {name} is no number"))
}
