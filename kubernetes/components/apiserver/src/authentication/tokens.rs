//! Bearer tokens: extraction from a request, the chain of token authenticators, and its cache.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, header};
use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use schema::time;

use super::{
    authenticated, bootstrap_token,
    configuration::Configuration,
    error::ConfigError,
    lookup::Failure,
    oidc::JwtIssuer,
    service_account::{ServiceAccounts, failure_message},
    token_file,
    webhook::Webhook,
};
use crate::{api::User, config::Config, loopback::View};

/// How long a successful authentication is cached, as upstream.
const CACHE_TTL: Duration = Duration::from_secs(10);
const CACHE_SIZE_MAX: usize = 10_000;
const WEBSOCKET_PROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Why no bearer token can be extracted. Decoding errors are dropped because they hold parts of the token.
#[derive(Debug, thiserror::Error)]
pub enum BearerError {
    #[error("invalid bearer token")]
    Header,
    #[error("multiple base64.bearer.authorization tokens specified")]
    MultipleProtocols,
    #[error("invalid base64.bearer.authorization token encoding")]
    ProtocolEncoding,
    #[error("invalid base64.bearer.authorization token")]
    ProtocolText,
    #[error("missing additional subprotocol")]
    NoOtherProtocol,
}

pub struct Tokens {
    view: Arc<dyn View>,
    file: HashMap<String, Arc<User>>,
    accounts: Option<ServiceAccounts>,
    bootstrap: bool,
    issuers: RwLock<Arc<Vec<JwtIssuer>>>,
    webhook: Option<Webhook>,
    /// The API audiences (`--api-audiences`).
    audiences: Vec<String>,
    /// Authenticated users and the entries' expiry times, by the token's SHA-256.
    cache: RwLock<HashMap<[u8; 32], (Arc<User>, Instant)>>,
}

impl Tokens {
    /// `configured` is the parsed `--authentication-config` file.
    pub fn new(config: &Config, configured: &Configuration, view: Arc<dyn View>) -> Result<Self, ConfigError> {
        let accounts = config.service_accounts.as_ref().map(|accounts| ServiceAccounts::new(accounts, view.clone()));
        let accounts = accounts.transpose()?;
        let given = config.jwt_issuers.iter().map(|entry| {
            let entry = serde_json::from_value(entry.clone())?;
            JwtIssuer::new(&entry, &config.jwt_algorithms, &view)
        });
        let given: Vec<JwtIssuer> = given.collect::<Result<_, ConfigError>>()?;
        let issuers = if given.is_empty() { issuers(configured, &view)? } else { given };
        Ok(Self {
            file: config.token_file.as_deref().map(token_file::parse).transpose()?.unwrap_or_default(),
            issuers: RwLock::new(Arc::new(issuers)),
            webhook: config.token_webhook.as_ref().map(|webhook| Webhook::new(webhook, &view)).transpose()?,
            view,
            bootstrap: config.bootstrap_tokens,
            audiences: accounts.as_ref().map(|accounts| accounts.audiences.clone()).unwrap_or_default(),
            accounts,
            cache: RwLock::default(),
        })
    }

    /// Replaces the JWT authenticators and clears the cache. As upstream, it fails unless every issuer answers, so that
    /// a wrong URL or CA does not lock out the users.
    pub async fn replace_issuers(&self, configured: &Configuration) -> Result<(), ConfigError> {
        let issuers = issuers(configured, &self.view)?;
        futures::future::try_join_all(issuers.iter().map(JwtIssuer::discover)).await?;
        *self.issuers.write() = Arc::new(issuers);
        self.cache.write().clear();
        Ok(())
    }

    /// Replaces the service account keys and clears the cache.
    pub fn replace_keys(&self, config: &Config) -> Result<(), ConfigError> {
        if let Some((accounts, configured)) = self.accounts.as_ref().zip(config.service_accounts.as_ref()) {
            accounts.keys.renew(configured)?;
            self.cache.write().clear();
        }
        Ok(())
    }

    pub fn service_accounts(&self) -> Option<&ServiceAccounts> {
        self.accounts.as_ref()
    }

    /// The API audiences (`--api-audiences`).
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    pub async fn authenticate(&self, token: &str) -> Result<Arc<User>, Failure> {
        let hash: [u8; 32] = digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes");
        if let Some((user, expires)) = self.cache.read().get(&hash)
            && Instant::now() < *expires
        {
            return Ok(user.clone());
        }
        let (user, _) = self.review(token, &self.audiences).await?;
        let user = Arc::new(user);
        let now = Instant::now();
        let mut cache = self.cache.write();
        if cache.len() >= CACHE_SIZE_MAX {
            cache.retain(|_, (_, expires)| now < *expires);
            // A nearly full cache would be scanned again for almost every new token.
            if cache.len() > CACHE_SIZE_MAX / 2 {
                cache.clear();
            }
        }
        cache.insert(hash, (user.clone(), now + CACHE_TTL));
        Ok(user)
    }

    /// Returns the token's user and those of the `wanted` audiences that it is valid for, or all authenticators'
    /// errors.
    pub async fn review(&self, token: &str, wanted: &[String]) -> Result<(User, Vec<String>), Failure> {
        let now = time::now();
        let mut errors: Vec<String> = Vec::new();
        // Audience-agnostic tokens are implicitly for the API audiences.
        let common: Vec<String> = self.audiences.iter().filter(|own| wanted.contains(own)).cloned().collect();
        let is_for_api_server = !common.is_empty() || wanted.is_empty();
        if let Some(user) = self.file.get(token).filter(|_| is_for_api_server) {
            return Ok(((**user).clone(), common));
        }
        if let Some(accounts) = &self.accounts {
            match accounts.authenticate(token, wanted, now).await {
                Ok(Some((user, audiences))) => return Ok((authenticated(user), audiences)),
                Ok(None) => {}
                Err(Failure::Invalid(error)) => errors.push(error),
                Err(unavailable) => return Err(unavailable),
            }
        }
        if self.bootstrap
            && is_for_api_server
            && let Some(user) = bootstrap_token::authenticate(&*self.view, token, now).await?
        {
            return Ok((authenticated(user), common));
        }
        let issuers = self.issuers.read().clone();
        for issuer in issuers.iter().filter(|_| is_for_api_server) {
            match issuer.authenticate(token, now).await {
                Ok(Some(user)) => return Ok((authenticated(user), common)),
                Ok(None) => {}
                Err(error) => errors.push(error.to_string()),
            }
        }
        if let Some(webhook) = &self.webhook {
            match webhook.authenticate(token, wanted).await {
                Ok(Some((user, returned))) => {
                    // A webhook that returns no audiences has not checked them, so only the API audiences apply.
                    let mut audiences = if returned.is_empty() { common } else { returned };
                    audiences.retain(|audience| wanted.contains(audience));
                    if !audiences.is_empty() || wanted.is_empty() {
                        return Ok((authenticated(user), audiences));
                    }
                }
                Ok(None) => {}
                Err(error) => errors.push(error.to_string()),
            }
        }
        Err(failure_message(&errors).into())
    }
}

fn issuers(configured: &Configuration, view: &Arc<dyn View>) -> Result<Vec<JwtIssuer>, ConfigError> {
    configured.jwt.iter().map(|entry| JwtIssuer::new(entry, &[], view)).collect()
}

/// Extracts the bearer token from the `Authorization` header or, for browsers, from a WebSocket subprotocol.
pub fn from_headers(headers: &HeaderMap) -> Result<Option<String>, BearerError> {
    if let Some(value) = headers.get(header::AUTHORIZATION) {
        let value = value.to_str().map_err(|_| BearerError::Header)?;
        let mut parts = value.trim().splitn(3, ' ');
        if let (Some(scheme), Some(token)) = (parts.next(), parts.next())
            && scheme.eq_ignore_ascii_case("bearer")
            && !token.is_empty()
        {
            return Ok(Some(token.to_owned()));
        }
    }
    let mut token = None;
    let mut others = 0;
    for protocol in streams::websocket_protocols(headers) {
        let Some(encoded) = protocol.strip_prefix(WEBSOCKET_PROTOCOL_PREFIX) else {
            others += 1;
            continue;
        };
        if token.is_some() {
            return Err(BearerError::MultipleProtocols);
        }
        let decoded = BASE64_URL_SAFE_NO_PAD.decode(encoded);
        let decoded = decoded.map_err(|_| BearerError::ProtocolEncoding)?;
        token = Some(String::from_utf8(decoded).map_err(|_| BearerError::ProtocolText)?);
    }
    match token.filter(|token| !token.is_empty()) {
        Some(_) if others == 0 => Err(BearerError::NoOtherProtocol),
        token => Ok(token),
    }
}

/// Removes the bearer token from the `Authorization` header and the WebSocket subprotocols.
pub fn remove(headers: &mut HeaderMap) {
    headers.remove(header::AUTHORIZATION);
    if headers.contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
        let others: Vec<&str> =
            streams::websocket_protocols(headers).filter(|name| !name.starts_with(WEBSOCKET_PROTOCOL_PREFIX)).collect();
        let others = others.join(", ").parse().expect("the values came from a valid header");
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, others);
    }
}
