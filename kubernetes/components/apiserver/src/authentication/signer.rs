//! The client for an external JWT signer (`--service-account-signing-endpoint`), which signs service account tokens so
//! that the API server does not hold the private key.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jwt::{KeyError, PublicKey};
use parking_lot::RwLock;
use prost::Message;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::transport::grpc_socket::{CallError, Socket};

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the signer at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The retry interval after a failed key fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const KEY_ID_MAX: usize = 1024;

/// Why a token cannot be signed, or the external signer's keys cannot be fetched.
#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("while signing jwt: {0}")]
    Sign(#[source] Box<SignerError>),
    #[error("while validating header: {0}")]
    Header(#[source] Box<SignerError>),
    #[error(transparent)]
    HeaderEncoding(#[from] base64::DecodeError),
    #[error(transparent)]
    HeaderSyntax(#[from] serde_json::Error),
    #[error("bad type")]
    HeaderType,
    #[error("bad signing algorithm {0:?}")]
    Algorithm(String),
    #[error("key used for signing JWT (kid: {0}) is excluded from OIDC discovery docs")]
    UnpublishedKey(String),
    #[error("empty signature returned")]
    EmptySignature,
    #[error("found invalid refresh hint ({0}s)")]
    RefreshHint(i64),
    #[error("found no keys")]
    NoKeys,
    #[error("a key id is empty, or longer than 1 kb")]
    KeyIdLength,
}

#[derive(Message)]
struct SignRequest {
    #[prost(string, tag = "1")]
    claims: String,
}

#[derive(Message)]
struct SignResponse {
    #[prost(string, tag = "1")]
    header: String,
    #[prost(string, tag = "2")]
    signature: String,
}

#[derive(Message)]
struct KeysResponse {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<Key>,
    #[prost(int64, tag = "3")]
    refresh_seconds: i64,
}

#[derive(Message)]
struct Key {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bytes = "vec", tag = "2")]
    der: Vec<u8>,
    #[prost(bool, tag = "3")]
    is_unpublished: bool,
}

#[derive(Message)]
struct MetadataResponse {
    #[prost(int64, tag = "1")]
    max_expiration_seconds: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    alg: String,
    kid: String,
    typ: String,
}

pub struct ExternalSigner {
    socket: Socket,
    /// The public keys and the time of their next refresh.
    keys: RwLock<(Arc<[PublicKey]>, Instant)>,
    /// The start time of the last key fetch. The lock is held during a fetch.
    last_fetch: tokio::sync::Mutex<Option<Instant>>,
    max_expiration_seconds: OnceLock<i64>,
}

impl ExternalSigner {
    pub fn new(socket: &str) -> ExternalSigner {
        ExternalSigner {
            socket: Socket::new(socket),
            keys: RwLock::new((Arc::new([]), Instant::now())),
            last_fetch: tokio::sync::Mutex::default(),
            max_expiration_seconds: OnceLock::new(),
        }
    }

    /// Waits for the signer and fetches its keys. Returns its maximum token expiration in seconds.
    pub async fn start(&self) -> Result<i64, SignerError> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        let metadata: MetadataResponse = loop {
            match self.call("Metadata", ()).await {
                // There is no event for a socket starting to listen, so poll.
                Err(_) if Instant::now() < deadline => tokio::time::sleep(STARTUP_POLL_INTERVAL).await,
                response => break response?,
            }
        };
        self.refresh().await?;
        Ok(*self.max_expiration_seconds.get_or_init(|| metadata.max_expiration_seconds))
    }

    pub fn max_expiration_seconds(&self) -> Option<i64> {
        self.max_expiration_seconds.get().copied()
    }

    /// Refreshes the keys at the interval that the signer suggests. Never returns.
    pub async fn follow(&self) {
        loop {
            let due = self.keys.read().1;
            tokio::time::sleep_until(due).await;
            if let Err(why) = self.refresh().await {
                tracing::warn!(%why, "failed to fetch the external signer's keys; keeping the previous ones");
                self.keys.write().1 = Instant::now() + RETRY_INTERVAL;
            }
        }
    }

    /// Returns the keys and how long they may be cached.
    pub fn keys(&self) -> (Arc<[PublicKey]>, Duration) {
        let (keys, due) = self.keys.read().clone();
        (keys, due.saturating_duration_since(Instant::now()))
    }

    /// Returns the keys, refreshed first if `id` is unknown.
    pub(crate) async fn keys_including(&self, id: &str) -> Arc<[PublicKey]> {
        let is_known = id.is_empty() || self.keys().0.iter().any(|key| key.id == id);
        if !is_known && let Err(why) = self.refresh().await {
            tracing::debug!(%why, "failed to fetch the external signer's keys");
        }
        self.keys().0
    }

    pub async fn sign(&self, claims: &Value) -> Result<String, SignerError> {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(claims.to_string());
        let response = self.call("Sign", SignRequest { claims: claims.clone() }).await;
        let SignResponse { header, signature } = response.map_err(|error| SignerError::Sign(Box::new(error)))?;
        self.check(&header).await.map_err(|error| SignerError::Header(Box::new(error)))?;
        if signature.is_empty() {
            return Err(SignerError::EmptySignature);
        }
        Ok(format!("{header}.{claims}.{signature}"))
    }

    async fn check(&self, header: &str) -> Result<(), SignerError> {
        let header = BASE64_URL_SAFE_NO_PAD.decode(header)?;
        let Header { alg, kid, typ } = serde_json::from_slice(&header)?;
        if typ != "JWT" {
            return Err(SignerError::HeaderType);
        }
        check_id(&kid)?;
        if !["RS256", "ES256", "ES384", "ES512"].contains(&alg.as_str()) {
            return Err(SignerError::Algorithm(alg));
        }
        if self.keys_including(&kid).await.iter().any(|key| key.id == kid && !key.is_published) {
            return Err(SignerError::UnpublishedKey(kid));
        }
        Ok(())
    }

    /// Fetches the keys. One fetch serves all callers that were waiting when it started.
    async fn refresh(&self) -> Result<(), SignerError> {
        let requested_at = Instant::now();
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_some_and(|last_fetch| last_fetch > requested_at) {
            return Ok(());
        }
        *last_fetch = Some(Instant::now());
        let response: KeysResponse = self.call("FetchKeys", ()).await?;
        let seconds = u32::try_from(response.refresh_seconds).ok().filter(|seconds| *seconds > 0);
        let seconds = seconds.ok_or(SignerError::RefreshHint(response.refresh_seconds))?;
        if response.keys.is_empty() {
            return Err(SignerError::NoKeys);
        }
        let keys = response.keys.into_iter().map(|Key { id, der, is_unpublished }| {
            check_id(&id)?;
            let mut key = PublicKey::new(&der)?;
            (key.id, key.is_published) = (id, !is_unpublished);
            Ok(key)
        });
        let keys = keys.collect::<Result<_, SignerError>>()?;
        *self.keys.write() = (keys, Instant::now() + Duration::from_secs(seconds.into()));
        Ok(())
    }

    async fn call<Q, A>(&self, method: &str, request: Q) -> Result<A, SignerError>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        Ok(self.socket.ask(&format!("/v1.ExternalJWTSigner/{method}"), request, TIMEOUT).await?)
    }
}

fn check_id(id: &str) -> Result<(), SignerError> {
    if (1..=KEY_ID_MAX).contains(&id.len()) { Ok(()) } else { Err(SignerError::KeyIdLength) }
}
