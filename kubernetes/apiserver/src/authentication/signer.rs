//! The client for an external JWT signer (`--service-account-signing-endpoint`), which signs service account tokens so
//! that the API server does not hold the private key.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use parking_lot::RwLock;
use prost::Message;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::jwt::PublicKey;
use crate::transport::grpc_socket::Socket;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the signer at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The retry interval after a failed key fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const KEY_ID_MAX: usize = 1024;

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
    pub async fn start(&self) -> Result<i64, String> {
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
                tracing::warn!(why, "failed to fetch the external signer's keys; keeping the previous ones");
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
    pub async fn keys_including(&self, id: &str) -> Arc<[PublicKey]> {
        let is_known = id.is_empty() || self.keys().0.iter().any(|key| key.id == id);
        if !is_known && let Err(why) = self.refresh().await {
            tracing::debug!(why, "failed to fetch the external signer's keys");
        }
        self.keys().0
    }

    pub async fn sign(&self, claims: &Value) -> Result<String, String> {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(claims.to_string());
        let response = self.call("Sign", SignRequest { claims: claims.clone() }).await;
        let SignResponse { header, signature } = response.map_err(|why| format!("while signing jwt: {why}"))?;
        self.check(&header).await.map_err(|why| format!("while validating header: {why}"))?;
        if signature.is_empty() {
            return Err("empty signature returned".to_owned());
        }
        Ok(format!("{header}.{claims}.{signature}"))
    }

    async fn check(&self, header: &str) -> Result<(), String> {
        let header = BASE64_URL_SAFE_NO_PAD.decode(header).map_err(|error| error.to_string())?;
        let Header { alg, kid, typ } = serde_json::from_slice(&header).map_err(|error| error.to_string())?;
        if typ != "JWT" {
            return Err("bad type".to_owned());
        }
        check_id(&kid)?;
        if !["RS256", "ES256", "ES384", "ES512"].contains(&alg.as_str()) {
            return Err(format!("bad signing algorithm {alg:?}"));
        }
        if self.keys_including(&kid).await.iter().any(|key| key.id == kid && !key.is_published) {
            return Err(format!("key used for signing JWT (kid: {kid}) is excluded from OIDC discovery docs"));
        }
        Ok(())
    }

    /// Fetches the keys. One fetch serves all callers that were waiting when it started.
    async fn refresh(&self) -> Result<(), String> {
        let requested_at = Instant::now();
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_some_and(|last_fetch| last_fetch > requested_at) {
            return Ok(());
        }
        *last_fetch = Some(Instant::now());
        let response: KeysResponse = self.call("FetchKeys", ()).await?;
        let seconds = u32::try_from(response.refresh_seconds).ok().filter(|seconds| *seconds > 0);
        let seconds = seconds.ok_or_else(|| format!("found invalid refresh hint ({}s)", response.refresh_seconds))?;
        if response.keys.is_empty() {
            return Err("found no keys".to_owned());
        }
        let keys = response.keys.into_iter().map(|Key { id, der, is_unpublished }| {
            check_id(&id)?;
            let mut key = PublicKey::new(&der)?;
            (key.id, key.is_published) = (id, !is_unpublished);
            Ok(key)
        });
        let keys = keys.collect::<Result<_, String>>()?;
        *self.keys.write() = (keys, Instant::now() + Duration::from_secs(seconds.into()));
        Ok(())
    }

    async fn call<Q, A>(&self, method: &str, request: Q) -> Result<A, String>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        Ok(self.socket.ask(&format!("/v1.ExternalJWTSigner/{method}"), request, TIMEOUT).await?)
    }
}

fn check_id(id: &str) -> Result<(), String> {
    if (1..=KEY_ID_MAX).contains(&id.len()) { Ok(()) } else { Err("a key id is empty, or longer than 1 kb".to_owned()) }
}
