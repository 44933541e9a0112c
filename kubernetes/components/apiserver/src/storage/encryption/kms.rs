//! The KMS v2 provider: envelope encryption with a local plugin.
//!
//! The plugin never sees a value. It encrypts a seed, which is stored with each value, and each value's data encryption
//! key (DEK) is derived from the seed. The seed is rotated when the plugin reports a new key ID.
//!
//! ```text
//!  k8s:enc:kms:v2:<plugin>:{ data: <32 random bytes><nonce><AES-GCM>, key_id, source: encrypted seed, annotations }
//! ```

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use ring::hkdf::{HKDF_SHA256, Prk};
use tokio::task::AbortHandle;
use tracing::warn;

use super::{
    cipher::{AnyCipher, gcm},
    error::{CryptoError, ProbeError, Unhealthy},
};
use crate::transport::grpc_socket::{CallError, Socket};

/// The interval between status probes of a healthy plugin, and of an unhealthy one.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const UNHEALTHY_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the seed may be used for writes after the last successful probe.
const SEED_TTL: Duration = Duration::from_secs(180);
/// The size of the cache of decrypted seeds. Only very frequent key rotation exceeds it.
const CACHE_ENTRIES_MAX: usize = 1000;

const SEED_BYTES: usize = 32;
const INFO_BYTES: usize = 32;
/// The values of `source_type`: `source` is an AES key, or a seed from which keys are derived.
const IS_KEY: i32 = 0;
const IS_SEED: i32 = 1;

/// The stored message (upstream's `EncryptedObject`).
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(bytes = "bytes", tag = "3")]
    source: Bytes,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: BTreeMap<String, Vec<u8>>,
    #[prost(int32, tag = "5")]
    source_type: i32,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    healthz: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

#[derive(Clone, PartialEq, Message)]
struct EncryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
}

#[derive(Clone, PartialEq, Message)]
struct EncryptResponse {
    #[prost(bytes = "bytes", tag = "1")]
    ciphertext: Bytes,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct DecryptRequest {
    #[prost(bytes = "bytes", tag = "1")]
    ciphertext: Bytes,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct DecryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
}

/// A DEK or seed that the plugin has decrypted.
enum DekSource {
    Key(AnyCipher),
    Seed(Vec<u8>),
}

impl DekSource {
    fn new(source_type: i32, secret: Vec<u8>) -> Result<DekSource, CryptoError> {
        let length = secret.len();
        match source_type {
            IS_KEY => gcm(&secret).map(DekSource::Key).ok_or(CryptoError::KeySize(length)),
            IS_SEED if length < SEED_BYTES => Err(CryptoError::SeedLength(length)),
            IS_SEED => Ok(DekSource::Seed(secret)),
            other => Err(CryptoError::SourceType(other)),
        }
    }

    fn decrypt(&self, data: &[u8], store_key: &[u8]) -> Result<Vec<u8>, CryptoError> {
        match self {
            DekSource::Key(key) => key.decrypt(data, store_key).map_err(CryptoError::Cipher),
            DekSource::Seed(seed) => {
                let parts = data.split_first_chunk::<INFO_BYTES>();
                let (info, sealed) =
                    parts.ok_or(CryptoError::Cipher("the stored data was shorter than the required size"))?;
                derive_dek(seed, info).decrypt(sealed, store_key).map_err(CryptoError::Cipher)
            }
        }
    }
}

/// Derives a DEK from the seed and a value's random `info` with HKDF.
fn derive_dek(seed: &[u8], info: &[u8; INFO_BYTES]) -> AnyCipher {
    let mut key = [0; 32];
    let info = [&info[..]];
    let made = Prk::new_less_safe(HKDF_SHA256, seed).expand(&info, HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
    made.expect("a key is as long as one output of the hash");
    gcm(&key).expect("32 bytes are a key of AES")
}

/// The seed that new values are encrypted with.
struct WriteState {
    seed: Vec<u8>,
    /// The envelope for new values, with empty `data`.
    envelope: Envelope,
    until: Instant,
}

struct Plugin {
    name: String,
    socket: Socket,
    timeout: Duration,
    write_state: RwLock<Option<WriteState>>,
    /// The decrypted DEK sources, keyed by the encoded envelope without `data`.
    dek_source: Mutex<HashMap<Vec<u8>, Arc<DekSource>>>,
    health: Mutex<Result<(), Arc<ProbeError>>>,
}

pub struct Kms {
    plugin: Arc<Plugin>,
    task: AbortHandle,
}

impl Drop for Kms {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Kms {
    /// `endpoint` has the form `unix:///run/kms.sock`. The plugin may start later than this server.
    pub async fn start(name: &str, endpoint: &str, timeout: Duration) -> Kms {
        let path = endpoint.strip_prefix("unix:").unwrap_or(endpoint);
        let path = path.strip_prefix("//").unwrap_or(path);
        let socket = Socket::new(path.strip_prefix("/@").map_or(path, |_| &path[1..]));
        let plugin = Arc::new(Plugin {
            name: name.to_owned(),
            socket,
            timeout,
            write_state: RwLock::default(),
            dek_source: Mutex::default(),
            health: Mutex::new(Ok(())),
        });
        plugin.probe().await;
        let probed = plugin.clone();
        let task = host::task::spawn(async move {
            loop {
                // The KMS API has no notification for key rotation, so poll.
                tokio::time::sleep(if probed.health.lock().is_ok() {
                    PROBE_INTERVAL
                } else {
                    UNHEALTHY_PROBE_INTERVAL
                })
                .await;
                probed.probe().await;
            }
        });
        Kms { plugin, task: task.abort_handle() }
    }

    /// The result of the last status probe.
    pub fn health(&self) -> Result<(), Arc<ProbeError>> {
        self.plugin.health.lock().clone()
    }

    pub fn encrypt(&self, plain: &[u8], store_key: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let write_state = self.plugin.write_state.read();
        let write_state = write_state.as_ref().ok_or(CryptoError::NoSeed)?;
        if write_state.until < Instant::now() {
            let age = write_state.until.elapsed().as_secs();
            return Err(CryptoError::SeedExpired { key_id: write_state.envelope.key_id.clone(), seconds: age });
        }
        let info: [u8; INFO_BYTES] = rand::random();
        let sealed = derive_dek(&write_state.seed, &info).encrypt(plain, store_key);
        let data = [&info[..], &sealed].concat().into();
        Ok(Envelope { data, ..write_state.envelope.clone() }.encode_to_vec())
    }

    /// Decrypts a value, and also returns whether it is stale.
    pub async fn decrypt(&self, sealed: &[u8], store_key: &[u8]) -> Result<(Vec<u8>, bool), CryptoError> {
        let mut envelope = Envelope::decode(sealed)?;
        let data = std::mem::take(&mut envelope.data);
        if data.is_empty() {
            return Err(CryptoError::Empty);
        }
        let plain = self.plugin.dek_source(&envelope).await?.decrypt(&data, store_key)?;
        let write_state = self.plugin.write_state.read();
        let is_stale = write_state.as_ref().is_some_and(|write_state| {
            let own = &write_state.envelope;
            own.key_id != envelope.key_id || own.source_type != envelope.source_type
        });
        Ok((plain, is_stale))
    }
}

impl Plugin {
    async fn dek_source(&self, envelope: &Envelope) -> Result<Arc<DekSource>, CryptoError> {
        let key = envelope.encode_to_vec();
        if let Some(dek_source) = self.dek_source.lock().get(&key) {
            return Ok(dek_source.clone());
        }
        let request = DecryptRequest {
            ciphertext: envelope.source.clone(),
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: envelope.key_id.clone(),
            annotations: envelope.annotations.clone(),
        };
        let response: Result<DecryptResponse, CallError> = self.ask("Decrypt", request).await;
        let secret = response.map_err(CryptoError::DecryptDek)?.plaintext;
        let dek_source = Arc::new(DekSource::new(envelope.source_type, secret)?);
        self.cache(key, dek_source.clone());
        Ok(dek_source)
    }

    fn cache(&self, key: Vec<u8>, dek_source: Arc<DekSource>) {
        let mut all = self.dek_source.lock();
        if all.len() >= CACHE_ENTRIES_MAX {
            all.clear();
        }
        all.insert(key, dek_source);
    }

    async fn ask<Q, A>(&self, method: &str, request: Q) -> Result<A, CallError>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.socket.ask(&format!("/v2.KeyManagementService/{method}"), request, self.timeout).await
    }

    /// Probes the plugin's status, and rotates the seed if the key ID has changed.
    async fn probe(&self) {
        let found = self.rotate_if_needed().await;
        if let Err(why) = &found {
            warn!(plugin = %self.name, %why, "the KMS plugin is unhealthy");
        }
        *self.health.lock() = found.map_err(Arc::new);
    }

    async fn rotate_if_needed(&self) -> Result<(), ProbeError> {
        let until = Instant::now() + SEED_TTL;
        let unhealthy = |source| ProbeError::Unhealthy { plugin: self.name.clone(), source };
        let status: Result<StatusResponse, CallError> = self.ask("Status", StatusRequest {}).await;
        let status = status.map_err(|source| ProbeError::Status { plugin: self.name.clone(), source })?;
        if status.healthz != "ok" {
            return Err(unhealthy(Unhealthy::Healthz(status.healthz)));
        }
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(unhealthy(Unhealthy::Version(status.version)));
        }
        if status.key_id.is_empty() {
            return Err(unhealthy(Unhealthy::NoKeyId));
        }
        if let Some(write_state) = self.write_state.write().as_mut()
            && write_state.envelope.key_id == status.key_id
        {
            write_state.until = until;
            return Ok(());
        }
        let seed = rand::random::<[u8; SEED_BYTES]>().to_vec();
        let request = EncryptRequest { plaintext: seed.clone(), uid: uuid::Uuid::new_v4().to_string() };
        let response: Result<EncryptResponse, CallError> = self.ask("Encrypt", request).await;
        let response = response.map_err(|why| unhealthy(Unhealthy::EncryptDek(why)))?;
        if response.key_id != status.key_id {
            let reported = status.key_id;
            let used = response.key_id;
            return Err(unhealthy(Unhealthy::OtherKey { reported, used }));
        }
        let envelope = Envelope {
            data: Bytes::new(),
            key_id: response.key_id,
            source: response.ciphertext,
            annotations: response.annotations,
            source_type: IS_SEED,
        };
        self.cache(envelope.encode_to_vec(), Arc::new(DekSource::Seed(seed.clone())));
        *self.write_state.write() = Some(WriteState { seed, envelope, until });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_STANDARD};
    use futures::future::BoxFuture;
    use tonic::{Request, Response, Status, server::UnaryService};

    use hyper_util::rt::TokioIo;
    use tonic_prost::ProstCodec;

    use super::*;

    #[test]
    fn dek_is_derived_from_the_seed() {
        let seed = DekSource::new(IS_SEED, b"01234567890123456789012345678901".to_vec()).unwrap();
        let sealed =
            "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8AAQIDBAUGBwgJCgtyiQHjO4JHGTRFx6mI9BBYjYIDOvc4PFzkirB44zUSzU8=";
        let plain = seed.decrypt(&BASE64_STANDARD.decode(sealed).unwrap(), b"/registry/secrets/default/a");
        assert_eq!(plain.unwrap(), b"{\"kind\":\"Secret\"}");
    }

    /// A fake plugin that encrypts by reversing the bytes.
    #[derive(Clone)]
    struct ReversingPlugin(Arc<Mutex<String>>);

    struct Handler<F>(F);

    impl<Q: Send + 'static, A: Send + 'static, F: Fn(Q) -> A> UnaryService<Q> for Handler<F> {
        type Response = A;
        type Future = BoxFuture<'static, Result<Response<A>, Status>>;

        fn call(&mut self, request: Request<Q>) -> Self::Future {
            let response = (self.0)(request.into_inner());
            Box::pin(async { Ok(Response::new(response)) })
        }
    }

    async fn response<Q, A>(
        request: http::Request<tonic::body::Body>,
        response: impl Fn(Q) -> A,
    ) -> http::Response<tonic::body::Body>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        tonic::server::Grpc::new(ProstCodec::<A, Q>::default()).unary(Handler(response), request).await
    }

    impl ReversingPlugin {
        async fn serve(self, request: http::Request<tonic::body::Body>) -> http::Response<tonic::body::Body> {
            let key_id = self.0.lock().clone();
            let reversed = |bytes: &[u8]| bytes.iter().rev().copied().collect::<Vec<u8>>();
            match request.uri().path().rsplit('/').next().unwrap_or("") {
                "Status" => {
                    let version = "v2".to_owned();
                    let healthz = "ok".to_owned();
                    let status = StatusResponse { version, healthz, key_id };
                    response(request, move |_: StatusRequest| status.clone()).await
                }
                "Encrypt" => {
                    response(request, move |message: EncryptRequest| EncryptResponse {
                        ciphertext: reversed(&message.plaintext).into(),
                        key_id: key_id.clone(),
                        annotations: BTreeMap::new(),
                    })
                    .await
                }
                _ => {
                    response(request, move |message: DecryptRequest| DecryptResponse {
                        plaintext: reversed(&message.ciphertext),
                    })
                    .await
                }
            }
        }
    }

    #[tokio::test]
    async fn values_round_trip_through_a_plugin_and_survive_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("kms.sock");
        let key = Arc::new(Mutex::new("1".to_owned()));
        let plugin = ReversingPlugin(key.clone());
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let plugin = plugin.clone();
                let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let plugin = plugin.clone();
                    async move { Ok::<_, std::convert::Infallible>(plugin.serve(request.map(tonic::body::Body::new)).await) }
                });
                let builder = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        let endpoint = format!("unix://{}", socket.display());
        let start = || Kms::start("turning", &endpoint, Duration::from_secs(3));
        let first = start().await;
        let store_key = b"/registry/secrets/default/a";
        first.health().unwrap();
        let sealed = first.encrypt(b"plain", store_key).unwrap();
        assert_eq!(first.decrypt(&sealed, store_key).await.unwrap(), (b"plain".to_vec(), false));
        assert!(first.decrypt(&sealed, b"/registry/secrets/default/b").await.is_err());
        // A second server starts after the plugin has rotated its key.
        *key.lock() = "2".to_owned();
        let second = start().await;
        assert_eq!(second.decrypt(&sealed, store_key).await.unwrap(), (b"plain".to_vec(), true));
        task.abort();
        let lost = Kms::start("lost", "unix:///nowhere/kms.sock", Duration::from_millis(50)).await;
        assert!(lost.health().is_err() && lost.encrypt(b"plain", store_key).is_err());
    }
}
