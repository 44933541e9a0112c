//! The storage layer: keys, transactions, paginated lists and watches.
//!
//! Keys are upstream's: `/registry/pods/<namespace>/<name>`. A value is the object without its `resourceVersion`, which
//! is the key's modification revision ([`value`]).
//!
//! ```text
//!  create   if the key is not there:       put, else get it
//!  replace  if it is still at revision N:  put, else get it   -> the caller retries with the current value
//!  remove   if it is still at revision N:  delete, else get it
//! ```
//!
//! Writes encrypt values ([`encryption`]). Reads decrypt them and return JSON in the requested version.

mod converter;
mod cursor;
pub mod encryption;
mod errors;
mod fence;
mod keys;
mod landmarks;
mod last_written;
mod lease;
mod packed;
mod projection;
mod raw;
pub mod value;
mod watcher;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use client::{
    Client, Compare, Delete, EtcdError, Get, Keys, LeaseId, Op, Put, Txn, Watch, mvccpb,
    pb::{self, response_op::Response},
};

pub use self::keys::resource as resource_at;
pub(crate) use self::{
    converter::Converter,
    errors::{is_leader_change, is_too_large},
    lease::detach_leases,
    raw::Raw,
};
pub use self::{
    cursor::Cursor,
    errors::{expired, failure, too_large},
    fence::Fence,
    packed::{Packed, Packer},
    watcher::Watcher,
};
use self::{encryption::Encryption, landmarks::Landmarks, last_written::LastWritten};
pub(crate) use self::{errors::too_new, projection::Projection};
use crate::{api::Status, budget, metrics::steps};

/// The maximum number of keys per range request. Longer lists take several requests at one revision.
const PAGE: i64 = 1000;
/// Half of etcd's default `--max-txn-ops`.
pub(crate) const KEYS_PER_TXN: usize = 64;

/// A key with its decrypted value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub key: Bytes,
    pub value: Bytes,
    /// The modification revision, which is the object's `resourceVersion`.
    pub revision: i64,
    /// Whether a write would now use another encryption key or storage version.
    pub is_stale: bool,
    /// The value encoded as a protobuf list item, if that is cached; otherwise empty.
    pub protobuf: Bytes,
}

impl Stored {
    pub fn new(key: Bytes, value: Bytes, revision: i64) -> Stored {
        Stored { key, value, revision, is_stale: false, protobuf: Bytes::new() }
    }

    /// A copy that does not keep the buffer of the whole store response alive.
    pub fn detached(&self) -> Stored {
        let [key, value, protobuf] =
            [&self.key, &self.value, &self.protobuf].map(|bytes| Bytes::copy_from_slice(bytes));
        Stored { key, value, protobuf, ..*self }
    }
}

/// The result of a conditional write.
#[derive(Debug)]
pub enum Outcome {
    /// The write was committed at this revision.
    Done(i64),
    /// The condition failed. This is the key's current state.
    Lost(Option<Stored>),
}

/// An additional key in a transaction, which fails unless the key is at `revision` (0: absent).
#[derive(Debug, Clone)]
pub(crate) struct Companion {
    pub key: Bytes,
    pub revision: i64,
    /// The value to write, if any.
    pub value: Option<Bytes>,
}

impl Companion {
    pub fn unchanged(key: String, revision: i64) -> Companion {
        Companion { key: key.into(), revision, value: None }
    }
}

/// One page of a list.
#[derive(Debug)]
pub struct Page {
    pub items: Vec<Stored>,
    /// The revision of the read.
    pub revision: i64,
    /// The number of keys after this page.
    pub remaining: i64,
}

/// The consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// A linearizable read.
    Newest,
    /// A serializable read, which may be stale and needs no leader.
    Any,
    Exactly(i64),
}

/// A handle to the storage layer. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Storage {
    client: Client,
    prefix: Arc<str>,
    leases: Arc<lease::Shared>,
    last_written: Arc<parking_lot::Mutex<LastWritten>>,
    landmarks: Arc<parking_lot::Mutex<Landmarks>>,
    encryption: Arc<Encryption>,
    /// Resources that have a store of their own.
    overrides: Arc<Vec<Override>>,
    /// The conversion webhook of a custom resource.
    conversion: Option<Arc<dyn Converter>>,
}

#[derive(Debug, Clone)]
struct Override {
    /// The resource's key prefix, relative to the store's prefix.
    path: &'static str,
    client: Client,
    leases: Arc<lease::Shared>,
}

impl Storage {
    /// `prefix` is the prefix of all keys, usually `/registry`.
    pub fn new(client: Client, prefix: &str) -> Storage {
        let prefix = format!("/{}", prefix.trim_matches('/')).into();
        Storage {
            client,
            prefix,
            leases: Arc::default(),
            last_written: Arc::default(),
            landmarks: Arc::default(),
            encryption: Arc::default(),
            overrides: Arc::default(),
            conversion: None,
        }
    }

    pub fn with_encryption(self, encryption: Arc<Encryption>) -> Storage {
        Storage { encryption, ..self }
    }

    /// Gives a built-in resource (`group/plural`) its own store. `None` if the resource is unknown, or is one of those
    /// for Service allocation, which must share a store.
    pub(crate) fn with_override(mut self, resource: &str, client: Client) -> Option<Storage> {
        let wanted = resource
            .split_once('/')
            .filter(|(_, plural)| !["services", "servicecidrs", "ipaddresses"].contains(plural))?;
        let info = schema::resources().iter().find(|info| (info.group, info.plural) == wanted)?;
        Arc::make_mut(&mut self.overrides).push(Override {
            path: info.stored.as_ref()?.prefix,
            client,
            leases: Arc::default(),
        });
        Some(self)
    }

    /// The storage for the resource whose keys start with `prefix`. Values pass through `conversion`, if there is one.
    pub(crate) fn scoped(&self, prefix: Option<&str>, conversion: Option<Arc<dyn Converter>>) -> Storage {
        let path = prefix.map_or("", |prefix| self.path(prefix.as_bytes()));
        match self.overrides.iter().find(|other| other.path == path).cloned() {
            Some(Override { client, leases, .. }) => Storage { client, leases, ..self.clone() },
            None => Storage { conversion, ..self.clone() },
        }
    }

    /// Each store has its own shared leases.
    fn shares_store_with(&self, other: &Storage) -> bool {
        Arc::ptr_eq(&self.leases, &other.leases)
    }

    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// The store client, for compaction and health checks.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The clients of the main store and of all overrides.
    pub fn clients(&self) -> impl Iterator<Item = &Client> {
        std::iter::once(&self.client).chain(self.overrides.iter().map(|other| &other.client))
    }

    /// `/registry/pods/default/web` for `pods/default/web`.
    pub fn key(&self, path: &str) -> String {
        format!("{}/{path}", self.prefix)
    }

    /// Gets a key. Also returns the store's revision.
    pub async fn get(&self, key: &str, at: At) -> Result<(Option<Stored>, i64), Status> {
        let response = self.range("get", key, Get::key(key.to_owned()), at).await?;
        let revision = revision(response.header);
        Ok((self.decode_one(response.kvs.into_iter().next()).await?, revision))
    }

    /// Lists the keys under `prefix` in order, from `start` (empty: the first). A `limit` of 0 means no limit.
    pub async fn list(&self, prefix: &str, start: &[u8], limit: usize, at: At) -> Result<Page, Status> {
        let end = Bytes::from(after(prefix));
        let left = |read: usize| if limit == 0 { usize::MAX } else { limit - read };
        let mut all = self.page(end.clone(), prefix, start, left(0), at).await?;
        while let Some(last) = all.items.last().filter(|_| all.remaining > 0 && left(all.items.len()) > 0) {
            let start = next_key(&last.key);
            let at = At::Exactly(all.revision);
            let page = self.page(end.clone(), prefix, &start, left(all.items.len()), at).await?;
            all.items.extend(page.items);
            all.remaining = page.remaining;
        }
        Ok(all)
    }

    /// Reads up to `keys` keys before `end` with one request. The embedded store returns fewer if their values are large.
    async fn page(&self, end: Bytes, prefix: &str, start: &[u8], keys: usize, at: At) -> Result<Page, Status> {
        let start = if start.is_empty() { Bytes::from(prefix.to_owned()) } else { Bytes::copy_from_slice(start) };
        let get = Get::new(Keys::range(start, end)).limit(keys.min(PAGE as usize) as i64);
        let response = self.range("list", prefix, get, at).await?;
        let revision = match at {
            At::Exactly(exact) => exact,
            At::Newest | At::Any => revision(response.header),
        };
        let remaining = response.count - response.kvs.len() as i64;
        Ok(Page { items: self.decode_all(response.kvs).await?, revision, remaining })
    }

    /// Gets up to [`KEYS_PER_TXN`] keys at one revision.
    pub(crate) async fn get_all(
        &self,
        keys: &[Bytes],
        revision: i64,
        is_serializable: bool,
    ) -> Result<Vec<Stored>, Status> {
        let gets = keys.iter().map(|key| Get::key(key.clone()).revision(revision));
        let gets = gets.map(|get| if is_serializable { get.serializable() } else { get });
        let txn = gets.map(Op::get).fold(Txn::new(), Txn::then);
        let client = self.client.clone();
        let response = budget::in_own_task(Box::pin(async move { client.txn(txn).await })).await;
        self.decode_all(range_results(response.map_err(failure)?).collect()).await
    }

    async fn range(&self, operation: &str, key: &str, get: Get, at: At) -> Result<pb::RangeResponse, Status> {
        let began = Instant::now();
        let response = if operation == "get" {
            self.client.get(read(get, at)).await
        } else {
            // The embedded store reads only a few ranges at once, and a call keeps its place until it is polled again.
            let client = self.client.clone();
            budget::in_own_task(Box::pin(async move { client.get(read(get, at)).await })).await
        };
        steps::store(operation, keys::resource(self.path(key.as_bytes())), began, response.is_err());
        match (response, at) {
            (Err(client::Error::Etcd(EtcdError::FutureRev)), At::Exactly(requested)) => {
                Err(too_new(requested, self.revision().await?))
            }
            (response, _) => response.map_err(failure),
        }
    }

    /// Counts the keys under `prefix`.
    pub async fn count(&self, prefix: &str) -> Result<i64, Status> {
        let get = Get::prefix(prefix.to_owned()).count_only().serializable();
        Ok(self.client.get(get).await.map_err(failure)?.count)
    }

    /// Creates a key that expires after `ttl_seconds`, or never if that is 0.
    pub async fn create(&self, key: &str, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.put(&Bytes::from(key.to_owned()), 0, value, ttl_seconds).await
    }

    /// Updates a key, unless it has changed since `current` was read.
    pub async fn replace(&self, current: &Stored, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.put(&current.key, current.revision, value, ttl_seconds).await
    }

    /// Writes a key that is at revision `at` (0: absent), and attaches it to a store lease of the caller's.
    pub(crate) async fn put_with_lease(
        &self,
        key: &str,
        at: i64,
        value: Bytes,
        lease: LeaseId,
    ) -> Result<Outcome, Status> {
        let key = Bytes::from(key.to_owned());
        self.conditional_write(&key, at, Some(self.encrypted_put(&key, value, 0).await?.lease(lease)), &[]).await
    }

    /// Caches a value for [`guess`](Self::guess). Converted values depend on the version and are not cached.
    pub fn remember(&self, stored: &Stored) {
        if self.conversion.is_none() {
            self.last_written.lock().insert(stored.detached());
        }
    }

    /// Drops old cached values for ever, so that the last ones of a burst do not stay.
    pub(crate) async fn expire_guesses(self) {
        loop {
            // A delay: entries expire by age, and no event marks the end of a burst.
            tokio::time::sleep(last_written::AGE_MAX).await;
            self.last_written.lock().expire();
        }
    }

    /// Removes and returns the cached value of a key, which may be stale.
    pub fn guess(&self, key: &str) -> Option<Stored> {
        self.last_written.lock().take(key.as_bytes()).filter(|_| self.conversion.is_none())
    }

    async fn put(&self, key: &Bytes, at: i64, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.conditional_write(key, at, Some(self.encrypted_put(key, value, ttl_seconds).await?), &[]).await
    }

    async fn encrypted_put(&self, key: &Bytes, value: Bytes, ttl_seconds: i64) -> Result<Put, Status> {
        let value = match &self.conversion {
            Some(conversion) => conversion.to_storage_version(value).await?,
            None => value,
        };
        let encrypted = self.encryption.encrypt(keys::resource(self.path(key)), &value, key);
        let value = encrypted.map_err(|why| Status::new(500, "", why.to_string()))?;
        let mut put = Put::new(key.clone(), value);
        if ttl_seconds > 0 {
            let leases = self.leases.clone();
            let client = self.client.clone();
            let lease = budget::in_own_task(Box::pin(async move { leases.of(&client, ttl_seconds).await })).await;
            put = put.lease(lease.map_err(failure)?);
        }
        Ok(put)
    }

    /// Deletes a key, unless it has changed since `current` was read.
    pub async fn remove(&self, current: &Stored) -> Result<Outcome, Status> {
        self.conditional_write(&current.key, current.revision, None, &[]).await
    }

    /// Writes a key that is at revision `at` (0: absent), or deletes it if `value` is `None`, in one transaction with
    /// `companions`. If only a companion has changed, `Lost` holds the unchanged key.
    pub(crate) async fn write_with(
        &self,
        key: &Bytes,
        at: i64,
        value: Option<Bytes>,
        companions: &[Companion],
    ) -> Result<Outcome, Status> {
        let put = match value {
            Some(value) => Some(self.encrypted_put(key, value, 0).await?),
            None => None,
        };
        self.conditional_write(key, at, put, companions).await
    }

    async fn conditional_write(
        &self,
        key: &Bytes,
        at: i64,
        put: Option<Put>,
        others: &[Companion],
    ) -> Result<Outcome, Status> {
        self.last_written.lock().take(key);
        let (operation, write) = match put {
            Some(put) => (if at == 0 { "create" } else { "update" }, Op::put(put)),
            None => ("delete", Op::delete(Delete::key(key.clone()))),
        };
        let mut txn = Txn::new()
            .when(Compare::mod_revision(key.clone()).equals(at))
            .then(write)
            .otherwise(Op::get(Get::key(key.clone())));
        for Companion { key, revision, value } in others {
            txn = txn.when(Compare::mod_revision(key.clone()).equals(*revision));
            if let Some(value) = value {
                txn = txn.then(Op::put(Box::pin(self.encrypted_put(key, value.clone(), 0)).await?));
            }
        }
        let began = Instant::now();
        let response = fence::commit(self, txn).await;
        steps::store(operation, keys::resource(self.path(key)), began, response.is_err());
        let response = response?;
        if response.succeeded {
            return Ok(Outcome::Done(revision(response.header)));
        }
        let found = range_results(response).next();
        Ok(Outcome::Lost(self.decode_one(found).await?))
    }

    /// The part of a key below the store's prefix.
    pub(crate) fn path<'a>(&self, key: &'a [u8]) -> &'a str {
        let path = key.get(self.prefix.len() + 1..).unwrap_or_default();
        std::str::from_utf8(path).unwrap_or_default()
    }

    async fn decode_one(&self, found: Option<mvccpb::KeyValue>) -> Result<Option<Stored>, Status> {
        let Some(kv) = found else { return Ok(None) };
        let mut one = vec![self.decrypt(kv).await.map_err(|(_, why)| Status::internal(&why))?];
        self.convert(&mut one).await?;
        Ok(one.pop())
    }

    async fn decode_all(&self, found: Vec<mvccpb::KeyValue>) -> Result<Vec<Stored>, Status> {
        let mut all = Vec::with_capacity(found.len());
        for kv in found {
            all.push(self.decrypt(kv).await.map_err(|(key, why)| {
                let key = String::from_utf8_lossy(&key).into_owned();
                Status::internal(&format!("unable to transform key {key:?}: {why}"))
            })?);
        }
        self.convert(&mut all).await?;
        Ok(all)
    }

    async fn decrypt(&self, kv: mvccpb::KeyValue) -> Result<Stored, (Bytes, String)> {
        let path = self.path(&kv.key);
        let (value, is_stale) = match self.encryption.decrypt(keys::resource(path), kv.value, &kv.key).await {
            Ok(decrypted) => decrypted,
            Err(why) => return Err((kv.key, why.to_string())),
        };
        let value = keys::as_json(value);
        Ok(Stored { is_stale, ..Stored::new(kv.key, value, kv.mod_revision) })
    }

    async fn convert(&self, all: &mut [Stored]) -> Result<(), Status> {
        let Some(conversion) = &self.conversion else { return Ok(()) };
        let values = all.iter().map(|stored| stored.value.clone()).collect();
        for (stored, value) in all.iter_mut().zip(conversion.to_served_version(values).await?) {
            stored.is_stale |= conversion.is_outdated(&stored.value);
            stored.value = value;
        }
        Ok(())
    }

    /// Watches the changes under `prefix` after `revision`, with previous values.
    pub async fn watch(&self, prefix: &str, revision: i64) -> Result<Watcher, Status> {
        self.open_watch(Watch::prefix(prefix.to_owned()), revision).await
    }

    /// Like [`watch`](Self::watch), on a stream of its own: etcd reports no progress to any watch on a stream while one
    /// of them reads history.
    pub(crate) async fn watch_history(&self, prefix: &str, revision: i64) -> Result<Watcher, Status> {
        self.open_watch(Watch::prefix(prefix.to_owned()).on_its_own_stream(), revision).await
    }

    async fn open_watch(&self, watch: Watch, revision: i64) -> Result<Watcher, Status> {
        let watch = watch.from_revision(revision + 1).prev_kv().progress_notify();
        Ok(Watcher::new(self.clone(), self.client.watch(watch).await.map_err(failure)?))
    }

    /// The store's current revision.
    pub async fn revision(&self) -> Result<i64, Status> {
        self.revision_at(At::Newest).await
    }

    /// The store's revision, read with the given consistency.
    pub(crate) async fn revision_at(&self, at: At) -> Result<i64, Status> {
        let response = self.client.get(read(Get::key(self.key("")).count_only(), at)).await.map_err(failure)?;
        Ok(revision(response.header))
    }
}

/// The results of a transaction's range operations.
fn range_results(response: pb::TxnResponse) -> impl Iterator<Item = mvccpb::KeyValue> {
    response.responses.into_iter().flat_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    })
}

fn read(get: Get, at: At) -> Get {
    match at {
        At::Newest => get,
        At::Any => get.serializable(),
        At::Exactly(revision) => get.revision(revision),
    }
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// The smallest key that is greater than `key`.
pub fn next_key(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The range end of `prefix`, which must end in `/`.
pub fn after(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}
