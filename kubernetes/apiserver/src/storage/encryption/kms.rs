//! Keys that a plugin of this machine keeps: the second version of KMS.
//!
//! The plugin never sees a value. It encrypts a seed, which is stored with each value; from the seed comes a key for each
//! value. A new seed is made when the plugin says that its own key is another one.
//!
//! ```text
//!  k8s:enc:kms:v2:<plugin>:{ data: <32 random bytes><nonce><AES-GCM>, key_id, source: the encrypted seed, annotations }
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

use super::cipher::{AnyCipher, gcm};
use crate::plugin::Socket;

/// How often the plugin is asked which key it uses, and how often while it does not answer well.
const ASKED: Duration = Duration::from_secs(60);
const ASKED_AGAIN: Duration = Duration::from_secs(10);
/// How long values may be written after the plugin last answered.
const WRITES: Duration = Duration::from_secs(180);
/// How many opened seeds are kept. There are more only where the plugin's key changes all the time.
const KEPT_MAX: usize = 1000;

const SEED_BYTES: usize = 32;
const INFO_BYTES: usize = 32;
/// `source` is a key of AES itself; or a seed for keys.
const IS_KEY: i32 = 0;
const IS_SEED: i32 = 1;

/// What is stored.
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

/// What opens values, once the plugin has opened it.
enum Opened {
    Key(AnyCipher),
    Seed(Vec<u8>),
}

impl Opened {
    fn new(source_type: i32, secret: Vec<u8>) -> Result<Opened, String> {
        let length = secret.len();
        match source_type {
            IS_KEY => gcm(&secret).map(Opened::Key).ok_or_else(|| format!("crypto/aes: invalid key size {length}")),
            IS_SEED if length < SEED_BYTES => Err(format!("invalid seed length {length} used for key generation")),
            IS_SEED => Ok(Opened::Seed(secret)),
            other => Err(format!("unknown encryptedDEKSourceType: {other}")),
        }
    }

    fn open(&self, data: &[u8], place: &[u8]) -> Result<Vec<u8>, String> {
        match self {
            Opened::Key(key) => key.open(data, place).map_err(str::to_owned),
            Opened::Seed(seed) => {
                let parts = data.split_first_chunk::<INFO_BYTES>();
                let (info, sealed) = parts.ok_or("the stored data was shorter than the required size")?;
                derived(seed, info).open(sealed, place).map_err(str::to_owned)
            }
        }
    }
}

/// The key that a seed gives for these random bytes.
fn derived(seed: &[u8], info: &[u8; INFO_BYTES]) -> AnyCipher {
    let mut key = [0; 32];
    let info = [&info[..]];
    let made = Prk::new_less_safe(HKDF_SHA256, seed).expand(&info, HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
    made.expect("a key is as long as one output of the hash");
    gcm(&key).expect("32 bytes are a key of AES")
}

/// What values are written with now.
struct Writing {
    seed: Vec<u8>,
    /// Without data.
    envelope: Envelope,
    until: Instant,
}

struct Plugin {
    name: String,
    socket: Socket,
    timeout: Duration,
    writing: RwLock<Option<Writing>>,
    /// By the envelope without data.
    opened: Mutex<HashMap<Vec<u8>, Arc<Opened>>>,
    health: Mutex<Result<(), String>>,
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
    /// `endpoint`: `unix:///run/kms.sock`. A plugin may start later than this server.
    pub async fn start(name: &str, endpoint: &str, timeout: Duration) -> Result<Kms, String> {
        let path = endpoint.strip_prefix("unix:").unwrap_or(endpoint);
        let path = path.strip_prefix("//").unwrap_or(path);
        let socket = Socket::new(path.strip_prefix("/@").map_or(path, |_| &path[1..]));
        let plugin = Arc::new(Plugin {
            name: name.to_owned(),
            socket,
            timeout,
            writing: RwLock::default(),
            opened: Mutex::default(),
            health: Mutex::new(Ok(())),
        });
        plugin.look().await;
        let looking = plugin.clone();
        let task = tokio::spawn(async move {
            loop {
                // The plugin tells nobody when its key changes.
                tokio::time::sleep(if looking.health.lock().is_ok() { ASKED } else { ASKED_AGAIN }).await;
                looking.look().await;
            }
        });
        Ok(Kms { plugin, task: task.abort_handle() })
    }

    /// Whether the plugin answered well when it was last asked.
    pub fn health(&self) -> Result<(), String> {
        self.plugin.health.lock().clone()
    }

    pub fn seal(&self, plain: &[u8], place: &[u8]) -> Result<Vec<u8>, String> {
        let writing = self.plugin.writing.read();
        let writing = writing.as_ref().ok_or("got unexpected nil transformer")?;
        if writing.until < Instant::now() {
            let age = writing.until.elapsed().as_secs();
            return Err(format!("EDEK with keyID {:?} expired {age}s ago", writing.envelope.key_id));
        }
        let info: [u8; INFO_BYTES] = rand::random();
        let sealed = derived(&writing.seed, &info).seal(plain, place);
        let data = [&info[..], &sealed].concat().into();
        Ok(Envelope { data, ..writing.envelope.clone() }.encode_to_vec())
    }

    /// Whether the value should be written anew comes too.
    pub async fn open(&self, sealed: &[u8], place: &[u8]) -> Result<(Vec<u8>, bool), String> {
        let mut envelope = Envelope::decode(sealed).map_err(|error| error.to_string())?;
        let data = std::mem::take(&mut envelope.data);
        if data.is_empty() {
            return Err("encrypted data is empty".to_owned());
        }
        let plain = self.plugin.opened(&envelope).await?.open(&data, place)?;
        let writing = self.plugin.writing.read();
        let is_stale = writing.as_ref().is_some_and(|writing| {
            let own = &writing.envelope;
            own.key_id != envelope.key_id || own.source_type != envelope.source_type
        });
        Ok((plain, is_stale))
    }
}

impl Plugin {
    async fn opened(&self, envelope: &Envelope) -> Result<Arc<Opened>, String> {
        let key = envelope.encode_to_vec();
        if let Some(opened) = self.opened.lock().get(&key) {
            return Ok(opened.clone());
        }
        let request = DecryptRequest {
            ciphertext: envelope.source.clone(),
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: envelope.key_id.clone(),
            annotations: envelope.annotations.clone(),
        };
        let answer: Result<DecryptResponse, String> = self.ask("Decrypt", request).await;
        let secret = answer.map_err(|why| format!("failed to decrypt DEK, error: {why}"))?.plaintext;
        let opened = Arc::new(Opened::new(envelope.source_type, secret)?);
        self.keep(key, opened.clone());
        Ok(opened)
    }

    fn keep(&self, key: Vec<u8>, opened: Arc<Opened>) {
        let mut all = self.opened.lock();
        if all.len() >= KEPT_MAX {
            all.clear();
        }
        all.insert(key, opened);
    }

    async fn ask<Q, A>(&self, method: &str, request: Q) -> Result<A, String>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.socket.ask(&format!("/v2.KeyManagementService/{method}"), request, self.timeout).await
    }

    /// Asks which key the plugin uses, and makes a new seed if it is another one.
    async fn look(&self) {
        let found = self.renew().await;
        if let Err(why) = &found {
            warn!(plugin = %self.name, %why, "a plugin for keys does not answer well");
        }
        *self.health.lock() = found;
    }

    async fn renew(&self) -> Result<(), String> {
        let until = Instant::now() + WRITES;
        let unhealthy = |why: String| format!("kmsv2 Provider {} is not healthy, error: {why}", self.name);
        let status: Result<StatusResponse, String> = self.ask("Status", StatusRequest {}).await;
        let status = status.map_err(|why| {
            format!(
                "failed to perform status section of the healthz check for KMS Provider {}, error: {why}",
                self.name
            )
        })?;
        if status.healthz != "ok" {
            return Err(unhealthy(format!("got unexpected healthz status: {}", status.healthz)));
        }
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(unhealthy(format!("expected KMSv2 API version v2, got {}", status.version)));
        }
        if status.key_id.is_empty() {
            return Err(unhealthy("got invalid KMSv2 KeyID hash \"\": keyID is empty".to_owned()));
        }
        if let Some(writing) = self.writing.write().as_mut()
            && writing.envelope.key_id == status.key_id
        {
            writing.until = until;
            return Ok(());
        }
        let seed = rand::random::<[u8; SEED_BYTES]>().to_vec();
        let request = EncryptRequest { plaintext: seed.clone(), uid: uuid::Uuid::new_v4().to_string() };
        let answer: Result<EncryptResponse, String> = self.ask("Encrypt", request).await;
        let answer = answer.map_err(|why| unhealthy(format!("failed to encrypt DEK, error: {why}")))?;
        if answer.key_id != status.key_id {
            let (told, used) = (&status.key_id, &answer.key_id);
            return Err(unhealthy(format!("failed to rotate DEK: the key is {told:?}, but {used:?} was used")));
        }
        let envelope = Envelope {
            data: Bytes::new(),
            key_id: answer.key_id,
            source: answer.ciphertext,
            annotations: answer.annotations,
            source_type: IS_SEED,
        };
        self.keep(envelope.encode_to_vec(), Arc::new(Opened::Seed(seed.clone())));
        *self.writing.write() = Some(Writing { seed, envelope, until });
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
    fn a_seed_gives_the_key_of_each_value() {
        let seed = Opened::new(IS_SEED, b"01234567890123456789012345678901".to_vec()).unwrap();
        let sealed =
            "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8AAQIDBAUGBwgJCgtyiQHjO4JHGTRFx6mI9BBYjYIDOvc4PFzkirB44zUSzU8=";
        let plain = seed.open(&BASE64_STANDARD.decode(sealed).unwrap(), b"/registry/secrets/default/a");
        assert_eq!(plain.unwrap(), b"{\"kind\":\"Secret\"}");
    }

    /// A plugin whose secret is to turn texts around.
    #[derive(Clone)]
    struct Turning(Arc<Mutex<String>>);

    struct Answer<F>(F);

    impl<Q: Send + 'static, A: Send + 'static, F: Fn(Q) -> A> UnaryService<Q> for Answer<F> {
        type Response = A;
        type Future = BoxFuture<'static, Result<Response<A>, Status>>;

        fn call(&mut self, request: Request<Q>) -> Self::Future {
            let answer = (self.0)(request.into_inner());
            Box::pin(async { Ok(Response::new(answer)) })
        }
    }

    async fn answer<Q, A>(
        request: http::Request<tonic::body::Body>,
        answer: impl Fn(Q) -> A,
    ) -> http::Response<tonic::body::Body>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        tonic::server::Grpc::new(ProstCodec::<A, Q>::default()).unary(Answer(answer), request).await
    }

    impl Turning {
        async fn serve(self, request: http::Request<tonic::body::Body>) -> http::Response<tonic::body::Body> {
            let key_id = self.0.lock().clone();
            let turned = |bytes: &[u8]| bytes.iter().rev().copied().collect::<Vec<u8>>();
            match request.uri().path().rsplit('/').next().unwrap_or("") {
                "Status" => {
                    let (version, healthz) = ("v2".to_owned(), "ok".to_owned());
                    let status = StatusResponse { version, healthz, key_id };
                    answer(request, move |_: StatusRequest| status.clone()).await
                }
                "Encrypt" => {
                    answer(request, move |asked: EncryptRequest| EncryptResponse {
                        ciphertext: turned(&asked.plaintext).into(),
                        key_id: key_id.clone(),
                        annotations: BTreeMap::new(),
                    })
                    .await
                }
                _ => {
                    answer(request, move |asked: DecryptRequest| DecryptResponse {
                        plaintext: turned(&asked.ciphertext),
                    })
                    .await
                }
            }
        }
    }

    #[tokio::test]
    async fn a_plugin_keeps_the_key_of_all_keys() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("kms.sock");
        let key = Arc::new(Mutex::new("1".to_owned()));
        let plugin = Turning(key.clone());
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
        let (first, place) = (start().await.unwrap(), b"/registry/secrets/default/a");
        assert_eq!(first.health(), Ok(()));
        let sealed = first.seal(b"plain", place).unwrap();
        assert_eq!(first.open(&sealed, place).await.unwrap(), (b"plain".to_vec(), false));
        assert!(first.open(&sealed, b"/registry/secrets/default/b").await.is_err());
        // Another server, after the plugin's key has changed.
        *key.lock() = "2".to_owned();
        let second = start().await.unwrap();
        assert_eq!(second.open(&sealed, place).await.unwrap(), (b"plain".to_vec(), true));
        task.abort();
        let lost = Kms::start("lost", "unix:///nowhere/kms.sock", Duration::from_millis(50)).await.unwrap();
        assert!(lost.health().is_err() && lost.seal(b"plain", place).is_err());
    }
}
