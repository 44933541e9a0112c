//! Encryption of Secrets at rest. The keys are in an `EncryptionConfiguration` that kube-apiserver can use too.
//!
//! A key is never removed from the file, because history and backups have values that it encrypted.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use anyhow::{Context as _, ensure};
use apiserver::storage::{encryption::Encryption, resource_at};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use client::{Client, Compare, Get, Keys, Op, Put, Txn, mvccpb::KeyValue};
use host::files;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::key_files::{ENCRYPTION_FILE, KeyFiles};

const SECRETS: &str = "/registry/secrets/";
/// Exists once Rudder encrypts, so that a lost file is noticed while there are no Secrets too.
const MARKER: &str = "/rudder/encrypted";
/// How any encrypted value starts.
pub const ENCRYPTED: &str = "k8s:enc:";
/// How a value starts that one of Rudder's keys has encrypted.
pub const OWN_PREFIX: &str = "k8s:enc:secretbox:v1:rudder-";
/// A Secret has at most about 1 MiB.
const PAGE_SIZE: i64 = 50;

#[derive(Clone, Serialize, Deserialize)]
struct Key {
    name: String,
    secret: String,
}

/// The content of [`ENCRYPTION_FILE`].
#[derive(Default)]
pub struct Configuration {
    keys: Vec<Key>,
    /// Whether the first key encrypts. Otherwise the keys only decrypt.
    encrypts: bool,
}

impl Configuration {
    /// Fails for a file that was edited, because writing it again would drop what was added.
    pub fn of(set: &KeyFiles) -> anyhow::Result<Self> {
        let Some(text) = set.files.get(ENCRYPTION_FILE) else { return Ok(Self::default()) };
        let read = || {
            let file: Value = serde_json::from_str(text).ok()?;
            let keys = |at: usize| Vec::deserialize(&file["resources"][0]["providers"][at]["secretbox"]["keys"]).ok();
            let found = Self { keys: keys(0).or_else(|| keys(1))?, encrypts: keys(0).is_some() };
            (serde_json::from_str::<Value>(&found.to_json()).ok()? == file).then_some(found)
        };
        read().with_context(|| {
            format!("pki/{ENCRYPTION_FILE} is not as Rudder wrote it: restore it from a server or a backup")
        })
    }

    pub fn encrypts(&self) -> bool {
        self.encrypts
    }

    /// Adds a key that only decrypts so far.
    pub(crate) fn add_key(&mut self) {
        let name = format!("rudder-{}-{:08x}", OffsetDateTime::now_utc().date(), rand::random::<u32>());
        self.keys.push(Key { name, secret: BASE64_STANDARD.encode(rand::random::<[u8; 32]>()) });
    }

    /// Encrypts with the key that was added last.
    pub(crate) fn use_added_key(&mut self) {
        self.keys.rotate_right(1);
        self.encrypts = true;
    }

    pub fn to_json(&self) -> String {
        let mut providers: [Value; 2] = [json!({"secretbox": {"keys": self.keys}}), json!({"identity": {}})];
        if !self.encrypts {
            providers.reverse();
        }
        let file = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": providers}],
        });
        format!("{file:#}\n")
    }
}

/// Decrypts values that were read from the store or from a backup.
pub struct Decryptor(Arc<Encryption>);

impl Decryptor {
    /// Uses the keys in a `pki` directory. Without any, only plain values can be read.
    pub async fn open(pki: &Path) -> anyhow::Result<Self> {
        let path = pki.join(ENCRYPTION_FILE);
        if path.exists() { Self::from_file(&path).await } else { Ok(Self(Arc::default())) }
    }

    /// Uses an `EncryptionConfiguration`.
    pub async fn from_file(path: &Path) -> anyhow::Result<Self> {
        let loaded = Encryption::load(path).await.map_err(anyhow::Error::msg);
        Ok(Self(loaded.with_context(|| path.display().to_string())?.0))
    }

    /// Encrypts a Secret as the API server does.
    pub fn encrypt(&self, store_key: &[u8], plain: &[u8]) -> anyhow::Result<Vec<u8>> {
        Ok(self.0.encrypt(("", "secrets"), &plain.to_vec().into(), store_key)?.into())
    }

    /// Returns a plain value as it is.
    pub async fn decrypt(&self, store_key: &[u8], value: &[u8]) -> anyhow::Result<Vec<u8>> {
        if !value.starts_with(ENCRYPTED.as_bytes()) {
            return Ok(value.to_vec());
        }
        let name = String::from_utf8_lossy(store_key);
        let resource = resource_at(name.strip_prefix("/registry/").unwrap_or(&name));
        let decrypted = self.0.decrypt(resource, value.to_vec().into(), store_key).await;
        Ok(decrypted.with_context(|| format!("{name} is encrypted with {}", key_name(value)))?.0.into())
    }
}

/// Returns the provider and the key of an encrypted value, as in `secretbox:v1:key1`. It is empty for a plain value.
fn key_name(value: &[u8]) -> String {
    let Some(value) = value.strip_prefix(ENCRYPTED.as_bytes()) else { return String::new() };
    let parts = value.split(|byte| *byte == b':').take(3);
    parts.map(String::from_utf8_lossy).collect::<Vec<_>>().join(":").escape_debug().take(100).collect()
}

/// Gives the API server Rudder's keys, unless the administrator has a configuration of their own. A new cluster gets a
/// key. Fails if the API server could not read the stored Secrets.
pub async fn configure(config: &mut apiserver::Config, store: &Client, pki: &Path) -> anyhow::Result<()> {
    let path = pki.join(ENCRYPTION_FILE);
    let shown = path.display();
    if let Some((own, _)) = &config.encryption {
        // Other values are not checked: their KMS plugin may be a pod that starts later.
        return check(store, &Decryptor::from_file(own).await?, OWN_PREFIX).await.with_context(|| {
            format!("{} cannot read the stored Secrets: add the providers in {shown} after its own", own.display())
        });
    }
    let exists = async |get: Get| anyhow::Ok(!store.get(get.keys_only().limit(1)).await?.kvs.is_empty());
    let is_marked = exists(Get::key(MARKER)).await?;
    if !path.exists() {
        ensure!(
            !is_marked,
            "{shown} is missing, and the Secrets are encrypted with its keys: copy it from another server or a backup"
        );
        if !exists(Get::prefix("/registry/")).await? {
            let mut first = Configuration::default();
            first.add_key();
            first.use_added_key();
            files::write(&path, &first.to_json(), 0o600)?;
        }
    }
    check(store, &Decryptor::open(pki).await?, ENCRYPTED).await.with_context(|| {
        format!("the stored Secrets need a key that is not in {shown}: restore that file, or your own configuration")
    })?;
    if path.exists() {
        // etcd refuses a transaction with a put while it is full, whichever branch that is in.
        if !is_marked && let Err(error) = mark(store).await {
            let is_full = matches!(error.downcast_ref(), Some(client::Error::Etcd(client::EtcdError::NoSpace)));
            ensure!(is_full, error);
        }
        config.encryption = Some((path, false));
    }
    Ok(())
}

/// Records that the cluster has a key file.
pub async fn mark(store: &Client) -> anyhow::Result<()> {
    store.txn(Txn::new().when(Compare::version(MARKER).equals(0)).then(Op::put(Put::new(MARKER, "")))).await?;
    Ok(())
}

/// Encrypts all Secrets with the current key, and returns how many needed it. It writes to the store, since an admission
/// webhook could refuse or change an update.
pub async fn rewrite(store: &Client, pki: &Path) -> anyhow::Result<usize> {
    let keys = Decryptor::open(pki).await?;
    let current = key_name(&keys.encrypt(b"", b"")?);
    let mut rewritten = 0;
    // A write that began under the old key may land behind a pass, so the last pass must find nothing.
    loop {
        let mut secrets = Secrets::new(store);
        let mut is_done = true;
        while let Some(page) = secrets.next_page().await? {
            for secret in page.into_iter().filter(|secret| key_name(&secret.value) != current) {
                is_done = false;
                let value = keys.encrypt(&secret.key, &keys.decrypt(&secret.key, &secret.value).await?)?;
                let unchanged = Compare::mod_revision(secret.key.clone()).equals(secret.mod_revision);
                let put = Op::put(Put::new(secret.key, value));
                rewritten += usize::from(store.txn(Txn::new().when(unchanged).then(put)).await?.succeeded);
            }
        }
        if is_done {
            return Ok(rewritten);
        }
    }
}

/// Counts the stored Secrets by a description of their encryption.
pub async fn count_by_key(store: &Client) -> anyhow::Result<BTreeMap<String, usize>> {
    let mut counts = BTreeMap::new();
    let mut secrets = Secrets::new(store);
    while let Some(page) = secrets.next_page().await? {
        for key in page.iter().map(|secret| key_name(&secret.value)) {
            *counts.entry(if key.is_empty() { "in plain text".into() } else { format!("with {key}") }).or_default() +=
                1;
        }
    }
    Ok(counts)
}

/// Checks that each key of the stored Secrets that start with `prefix` decrypts one of them. A single damaged Secret
/// therefore does not keep the cluster from starting, unless no other has its key.
async fn check(store: &Client, decryptor: &Decryptor, prefix: &str) -> anyhow::Result<()> {
    let mut results = BTreeMap::<String, anyhow::Result<()>>::new();
    let mut secrets = Secrets::new(store);
    while let Some(page) = secrets.next_page().await? {
        for secret in page.iter().filter(|secret| secret.value.starts_with(prefix.as_bytes())) {
            let name = key_name(&secret.value);
            if !matches!(results.get(&name), Some(Ok(()))) {
                results.insert(name, decryptor.decrypt(&secret.key, &secret.value).await.map(drop));
            }
        }
    }
    results.into_values().collect()
}

/// Reads the stored Secrets page by page.
struct Secrets<'a> {
    store: &'a Client,
    from: Vec<u8>,
}

impl<'a> Secrets<'a> {
    fn new(store: &'a Client) -> Self {
        Self { store, from: SECRETS.into() }
    }

    async fn next_page(&mut self) -> anyhow::Result<Option<Vec<KeyValue>>> {
        let rest = Keys::range(self.from.clone(), Keys::prefix(SECRETS).range_end().clone());
        let page = self.store.get(Get::new(rest).limit(PAGE_SIZE)).await.context(SECRETS)?.kvs;
        let Some(last) = page.last() else { return Ok(None) };
        self.from = [&last.key[..], b"\0"].concat();
        Ok(Some(page))
    }
}
