//! A program that signs the tokens of service accounts, so that this server has no private key for them:
//! `--service-account-signing-endpoint`.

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
use crate::plugin::Socket;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take to come up beside this server, and how often it is asked meanwhile.
const START: Duration = Duration::from_secs(60);
const AT_START_AGAIN: Duration = Duration::from_millis(250);
/// After it has not told its keys.
const AGAIN: Duration = Duration::from_secs(10);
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
    longest_seconds: i64,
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
    /// With when to ask for them again.
    keys: RwLock<(Arc<[PublicKey]>, Instant)>,
    /// When the last question for the keys began. Locked meanwhile.
    asked: tokio::sync::Mutex<Option<Instant>>,
    longest_seconds: OnceLock<i64>,
}

impl ExternalSigner {
    pub fn new(socket: &str) -> ExternalSigner {
        ExternalSigner {
            socket: Socket::new(socket),
            keys: RwLock::new((Arc::new([]), Instant::now())),
            asked: tokio::sync::Mutex::default(),
            longest_seconds: OnceLock::new(),
        }
    }

    /// Waits until it has told its keys. Gives the longest life of a token that it signs, in seconds.
    pub async fn start(&self) -> Result<i64, String> {
        let end = Instant::now() + START;
        let metadata: MetadataResponse = loop {
            match self.ask("Metadata", ()).await {
                // Nothing tells when a socket is listened at.
                Err(_) if Instant::now() < end => tokio::time::sleep(AT_START_AGAIN).await,
                answer => break answer?,
            }
        };
        self.renew().await?;
        Ok(*self.longest_seconds.get_or_init(|| metadata.longest_seconds))
    }

    pub fn longest_seconds(&self) -> Option<i64> {
        self.longest_seconds.get().copied()
    }

    /// Asks for the keys as often as it wishes. Never ends.
    pub async fn follow(&self) {
        loop {
            let due = self.keys.read().1;
            tokio::time::sleep_until(due).await;
            if let Err(why) = self.renew().await {
                tracing::warn!(why, "the signer of tokens has not told its keys, and those before stay");
                self.keys.write().1 = Instant::now() + AGAIN;
            }
        }
    }

    /// The keys, and for how long they may be kept.
    pub fn keys(&self) -> (Arc<[PublicKey]>, Duration) {
        let (keys, due) = self.keys.read().clone();
        (keys, due.saturating_duration_since(Instant::now()))
    }

    /// The keys, asked for again if this one is not among them.
    pub async fn keys_with(&self, id: &str) -> Arc<[PublicKey]> {
        let is_known = id.is_empty() || self.keys().0.iter().any(|key| key.id == id);
        if !is_known && let Err(why) = self.renew().await {
            tracing::debug!(why, "the signer of tokens has not told its keys");
        }
        self.keys().0
    }

    pub async fn sign(&self, claims: &Value) -> Result<String, String> {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(claims.to_string());
        let answer = self.ask("Sign", SignRequest { claims: claims.clone() }).await;
        let SignResponse { header, signature } = answer.map_err(|why| format!("while signing jwt: {why}"))?;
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
        if self.keys_with(&kid).await.iter().any(|key| key.id == kid && !key.is_published) {
            return Err(format!("key used for signing JWT (kid: {kid}) is excluded from OIDC discovery docs"));
        }
        Ok(())
    }

    /// One question serves all who were waiting when it began.
    async fn renew(&self) -> Result<(), String> {
        let wanted = Instant::now();
        let mut asked = self.asked.lock().await;
        if asked.is_some_and(|asked| asked > wanted) {
            return Ok(());
        }
        *asked = Some(Instant::now());
        let answer: KeysResponse = self.ask("FetchKeys", ()).await?;
        let seconds = u32::try_from(answer.refresh_seconds).ok().filter(|seconds| *seconds > 0);
        let seconds = seconds.ok_or_else(|| format!("found invalid refresh hint ({}s)", answer.refresh_seconds))?;
        if answer.keys.is_empty() {
            return Err("found no keys".to_owned());
        }
        let keys = answer.keys.into_iter().map(|Key { id, der, is_unpublished }| {
            check_id(&id)?;
            let mut key = PublicKey::new(&der)?;
            (key.id, key.is_published) = (id, !is_unpublished);
            Ok(key)
        });
        let keys = keys.collect::<Result<_, String>>()?;
        *self.keys.write() = (keys, Instant::now() + Duration::from_secs(seconds.into()));
        Ok(())
    }

    async fn ask<Q, A>(&self, method: &str, request: Q) -> Result<A, String>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.socket.ask(&format!("/v1.ExternalJWTSigner/{method}"), request, TIMEOUT).await
    }
}

fn check_id(id: &str) -> Result<(), String> {
    if (1..=KEY_ID_MAX).contains(&id.len()) { Ok(()) } else { Err("a key id is empty, or longer than 1 kb".to_owned()) }
}
