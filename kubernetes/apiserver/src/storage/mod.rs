//! Objects in the store: keys, transactions, pages of a list, watches.
//!
//! Keys are those of a stock kube-apiserver: `/registry/pods/<namespace>/<name>`. A value is the object without its
//! `resourceVersion`, which is the revision of its key's last change ([`value`]).
//!
//! ```text
//!  create   if the key is not there:       put, else get it
//!  replace  if it is still at revision N:  put, else get it   -> the caller goes on with what came back
//!  remove   if it is still at revision N:  delete, else get it
//! ```
//!
//! Values are encrypted on the way there ([`encryption`]), and come back as JSON in the version that is asked for.

mod cursor;
pub mod encryption;
mod landmarks;
mod lease;
mod packed;
mod place;
mod projection;
pub mod value;
mod watcher;
mod written;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use client::{
    Client, Compare, Delete, EtcdError, Get, Keys, Op, Put, Txn, Watch, mvccpb, pb, pb::response_op::Response,
};

pub use self::{
    cursor::Cursor,
    packed::{Packed, Packer},
    projection::Projection,
    watcher::Watcher,
};
use self::{encryption::Encryption, landmarks::Landmarks, written::LastWritten};
use crate::{Status, catalog::Resource, custom::Conversion, metrics::steps};

/// How many values are asked for at once. A list of more is put together from several answers at one revision.
const PAGE: i64 = 1000;

/// What the store has under a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub key: Bytes,
    pub value: Bytes,
    /// When it was last changed: the object's `resourceVersion`.
    pub revision: i64,
    /// It stands there in another way than it would be written now.
    pub is_stale: bool,
    /// The value as an item of a list in protobuf; empty unless it is at hand.
    pub protobuf: Bytes,
}

impl Stored {
    pub fn new(key: Bytes, value: Bytes, revision: i64) -> Stored {
        Stored { key, value, revision, is_stale: false, protobuf: Bytes::new() }
    }

    /// A copy that does not keep the whole answer of the store in memory.
    pub fn detached(&self) -> Stored {
        let [key, value, protobuf] =
            [&self.key, &self.value, &self.protobuf].map(|bytes| Bytes::copy_from_slice(bytes));
        Stored { key, value, protobuf, ..*self }
    }
}

/// What became of a write that only holds for a certain state.
#[derive(Debug)]
pub enum Outcome {
    /// It happened, at this revision.
    Done(i64),
    /// Somebody was faster: this is there now.
    Lost(Option<Stored>),
}

/// A further key of a transaction, which fails unless that key is at `revision` (0: absent).
#[derive(Debug, Clone)]
pub(crate) struct Companion {
    pub key: Bytes,
    pub revision: i64,
    /// What the transaction writes there, if anything.
    pub value: Option<Bytes>,
}

impl Companion {
    pub fn unchanged(key: String, revision: i64) -> Companion {
        Companion { key: key.into(), revision, value: None }
    }
}

/// Some of what is there below a prefix.
#[derive(Debug)]
pub struct Page {
    pub items: Vec<Stored>,
    /// The revision that all of it was read at.
    pub revision: i64,
    /// How many follow in the store.
    pub remaining: i64,
}

/// Which state a read wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// The newest there is.
    Newest,
    /// Whatever the member that is asked has: no leader is needed.
    Any,
    Exactly(i64),
}

/// The store's door. Cheap to clone.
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
    /// For resources whose versions differ by more than their name.
    conversion: Option<Arc<Conversion>>,
}

#[derive(Debug, Clone)]
struct Override {
    /// What its keys begin with, below the store's prefix.
    path: &'static str,
    client: Client,
    leases: Arc<lease::Shared>,
}

impl Storage {
    /// `prefix` is what stock keys begin with, `/registry`.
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

    /// `resource`: `group/plural`, a built-in one. None if it is unknown, or is kept with the addresses of services.
    pub fn with_override(mut self, resource: &str, client: Client) -> Option<Storage> {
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

    /// The door for the objects of a resource: they go in and come out in its version.
    pub fn of(&self, resource: &Resource) -> Storage {
        let conversion = resource.custom.as_ref().and_then(|custom| custom.conversion.clone());
        let path = resource.stored.as_ref().map_or("", |stored| self.path(stored.prefix.as_bytes()));
        match self.overrides.iter().find(|other| other.path == path).cloned() {
            Some(Override { client, leases, .. }) => Storage { client, leases, ..self.clone() },
            None => Storage { conversion, ..self.clone() },
        }
    }

    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// The client, for what no object stands for: compaction, health.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Of this store and of the overrides.
    pub fn clients(&self) -> impl Iterator<Item = &Client> {
        std::iter::once(&self.client).chain(self.overrides.iter().map(|other| &other.client))
    }

    /// `/registry/pods/default/web` for `pods/default/web`.
    pub fn key(&self, path: &str) -> String {
        format!("{}/{path}", self.prefix)
    }

    /// What is there, and the revision it was read at.
    pub async fn get(&self, key: &str, at: At) -> Result<(Option<Stored>, i64), Status> {
        let answer = self.range("get", key, Get::key(key.to_owned()), at).await?;
        let revision = revision(answer.header);
        Ok((self.opened_one(answer.kvs.into_iter().next()).await?, revision))
    }

    /// What stands below `prefix`, by key, from `start` on (empty: all of it); at most `limit`, unless that is 0.
    pub async fn list(&self, prefix: &str, start: &[u8], limit: usize, at: At) -> Result<Page, Status> {
        self.list_before(after(prefix).into(), prefix, start, limit, at).await
    }

    /// The same as if the prefix ended at `end`.
    async fn list_before(&self, end: Bytes, prefix: &str, start: &[u8], limit: usize, at: At) -> Result<Page, Status> {
        let mut start = if start.is_empty() { Bytes::from(prefix.to_owned()) } else { Bytes::copy_from_slice(start) };
        let mut page = Page { items: Vec::new(), revision: 0, remaining: 0 };
        loop {
            let left = if limit == 0 { i64::MAX } else { (limit - page.items.len()) as i64 };
            let at = if page.revision == 0 { at } else { At::Exactly(page.revision) };
            let get = Get::new(Keys::range(start, end.clone())).limit(left.min(PAGE));
            let answer = self.range("list", prefix, get, at).await?;
            if page.revision == 0 {
                page.revision = match at {
                    At::Exactly(exact) => exact,
                    At::Newest | At::Any => revision(answer.header),
                };
            }
            page.remaining = answer.count - answer.kvs.len() as i64;
            page.items.extend(self.opened(answer.kvs).await?);
            match page.items.last() {
                Some(last) if answer.more && (limit == 0 || page.items.len() < limit) => start = next_key(&last.key),
                _ => return Ok(page),
            }
        }
    }

    /// What stands under these keys at a revision.
    async fn get_all(&self, keys: impl Iterator<Item = Bytes>, revision: i64) -> Result<Vec<Stored>, Status> {
        let txn = keys.map(|key| Op::get(Get::key(key).revision(revision))).fold(Txn::new(), Txn::then);
        self.opened(ranged(self.client.txn(txn).await.map_err(failure)?).collect()).await
    }

    async fn range(&self, operation: &str, key: &str, get: Get, at: At) -> Result<pb::RangeResponse, Status> {
        let began = Instant::now();
        let answer = self.client.get(read(get, at)).await;
        steps::store(operation, place::resource(self.path(key.as_bytes())), began, answer.is_err());
        match (answer, at) {
            (Err(client::Error::Etcd(EtcdError::FutureRev)), At::Exactly(asked)) => {
                Err(too_new(asked, self.revision().await?))
            }
            (answer, _) => answer.map_err(failure),
        }
    }

    /// How many keys stand below `prefix`.
    pub async fn count(&self, prefix: &str) -> Result<i64, Status> {
        let get = Get::prefix(prefix.to_owned()).count_only().serializable();
        Ok(self.client.get(get).await.map_err(failure)?.count)
    }

    /// `ttl_seconds`: after that time it is gone; 0 keeps it.
    pub async fn create(&self, key: &str, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.put(&Bytes::from(key.to_owned()), 0, value, ttl_seconds).await
    }

    /// Replaces what was read before, unless it changed since.
    pub async fn replace(&self, current: &Stored, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.put(&current.key, current.revision, value, ttl_seconds).await
    }

    /// Keeps a value for [`guess`](Self::guess), unless it depends on who reads it.
    pub fn remember(&self, stored: &Stored) {
        if self.conversion.is_none() {
            self.last_written.lock().insert(stored.detached());
        }
    }

    /// What is probably under a key. It is told once.
    pub fn guess(&self, key: &str) -> Option<Stored> {
        self.last_written.lock().take(key.as_bytes()).filter(|_| self.conversion.is_none())
    }

    async fn put(&self, key: &Bytes, at: i64, value: Bytes, ttl_seconds: i64) -> Result<Outcome, Status> {
        self.guarded(key, at, Some(self.sealed(key, value, ttl_seconds).await?), &[]).await
    }

    async fn sealed(&self, key: &Bytes, value: Bytes, ttl_seconds: i64) -> Result<Put, Status> {
        let value = match &self.conversion {
            Some(conversion) => conversion.stored(value).await?,
            None => value,
        };
        let sealed = self.encryption.seal(place::resource(self.path(key)), &value, key);
        let value = sealed.map_err(|why| Status::new(500, "", why))?;
        let mut put = Put::new(key.clone(), value);
        if ttl_seconds > 0 {
            put = put.lease(self.leases.of(&self.client, ttl_seconds).await.map_err(failure)?);
        }
        Ok(put)
    }

    /// Deletes what was read before, unless it changed since.
    pub async fn remove(&self, current: &Stored) -> Result<Outcome, Status> {
        self.guarded(&current.key, current.revision, None, &[]).await
    }

    /// Writes a key that is at revision `at` (0: absent), or deletes it if there is no `value`, in one transaction with
    /// `companions`. If only one of those has changed, `Lost` has the key as it was.
    pub(crate) async fn write_with(
        &self,
        key: &Bytes,
        at: i64,
        value: Option<Bytes>,
        companions: &[Companion],
    ) -> Result<Outcome, Status> {
        let put = match value {
            Some(value) => Some(self.sealed(key, value, 0).await?),
            None => None,
        };
        self.guarded(key, at, put, companions).await
    }

    async fn guarded(&self, key: &Bytes, at: i64, put: Option<Put>, others: &[Companion]) -> Result<Outcome, Status> {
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
                txn = txn.then(Op::put(Box::pin(self.sealed(key, value.clone(), 0)).await?));
            }
        }
        let began = Instant::now();
        let answer = self.client.txn(txn).await;
        steps::store(operation, place::resource(self.path(key)), began, answer.is_err());
        let answer = answer.map_err(failure)?;
        if answer.succeeded {
            return Ok(Outcome::Done(revision(answer.header)));
        }
        let found = ranged(answer).next();
        Ok(Outcome::Lost(self.opened_one(found).await?))
    }

    /// The part of a key below the store's prefix.
    fn path<'a>(&self, key: &'a [u8]) -> &'a str {
        let path = key.get(self.prefix.len() + 1..).unwrap_or_default();
        std::str::from_utf8(path).unwrap_or_default()
    }

    async fn opened_one(&self, found: Option<mvccpb::KeyValue>) -> Result<Option<Stored>, Status> {
        let Some(kv) = found else { return Ok(None) };
        let mut one = vec![self.decrypted(kv).await.map_err(|(_, why)| Status::new(500, "", why))?];
        self.convert(&mut one).await?;
        Ok(one.pop())
    }

    async fn opened(&self, found: Vec<mvccpb::KeyValue>) -> Result<Vec<Stored>, Status> {
        let mut all = Vec::with_capacity(found.len());
        for kv in found {
            all.push(self.decrypted(kv).await.map_err(|(key, why)| {
                let key = String::from_utf8_lossy(&key).into_owned();
                Status::new(500, "", format!("unable to transform key {key:?}: {why}"))
            })?);
        }
        self.convert(&mut all).await?;
        Ok(all)
    }

    async fn decrypted(&self, kv: mvccpb::KeyValue) -> Result<Stored, (Bytes, String)> {
        let path = self.path(&kv.key);
        let (value, is_stale) = match self.encryption.open(place::resource(path), kv.value, &kv.key).await {
            Ok(opened) => opened,
            Err(why) => return Err((kv.key, why)),
        };
        let value = place::as_json(value);
        Ok(Stored { is_stale, ..Stored::new(kv.key, value, kv.mod_revision) })
    }

    async fn convert(&self, all: &mut [Stored]) -> Result<(), Status> {
        let Some(conversion) = &self.conversion else { return Ok(()) };
        let values = all.iter().map(|stored| stored.value.clone()).collect();
        for (stored, value) in all.iter_mut().zip(conversion.shown(values).await?) {
            stored.is_stale |= conversion.is_outdated(&stored.value);
            stored.value = value;
        }
        Ok(())
    }

    /// All changes below `prefix` after `revision`, each with what was there before.
    pub async fn watch(&self, prefix: &str, revision: i64) -> Result<Watcher, Status> {
        let watch = Watch::prefix(prefix.to_owned()).from_revision(revision + 1).prev_kv().progress_notify();
        Ok(Watcher::new(self.clone(), self.client.watch(watch).await.map_err(failure)?))
    }

    /// The newest revision of the store.
    pub async fn revision(&self) -> Result<i64, Status> {
        self.revision_at(At::Newest).await
    }

    /// The revision that the store is at, for a read of this kind.
    pub async fn revision_at(&self, at: At) -> Result<i64, Status> {
        let answer = self.client.get(read(Get::key(self.key("")).count_only(), at)).await.map_err(failure)?;
        Ok(revision(answer.header))
    }
}

/// What the reads of a transaction have found.
fn ranged(answer: pb::TxnResponse) -> impl Iterator<Item = mvccpb::KeyValue> {
    answer.responses.into_iter().flat_map(|op| match op.response {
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

/// The key right after this one.
pub fn next_key(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The first key after all that begin with `prefix`, which ends in `/`.
pub fn after(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// A failure of the store, as a client is told of it.
pub fn failure(error: client::Error) -> Status {
    match &error {
        client::Error::Etcd(EtcdError::Compacted) | client::Error::WatchCompacted { .. } => expired(),
        client::Error::Timeout | client::Error::Unreachable(_) => {
            Status::timeout("request did not complete within the allotted timeout", 0)
        }
        client::Error::Etcd(EtcdError::RequestTooLarge) | client::Error::TooLarge { .. } => too_large(),
        // Said by gRPC, before etcd looks at the request.
        client::Error::Rpc { message, .. } if message.contains("message larger than max") => too_large(),
        _ => Status::new(500, "", error.to_string()),
    }
}

pub fn too_large() -> Status {
    Status::new(500, "", "etcdserver: request is too large")
}

pub fn expired() -> Status {
    Status::new(410, "Expired", "The resourceVersion for the provided list is too old.")
}

/// A state that does not exist yet.
pub fn too_new(asked: i64, newest: i64) -> Status {
    let why = format!("Too large resource version: {asked}, current: {newest}");
    Status::timeout(&why, 1).cause("ResourceVersionTooLarge", "", "Too large resource version")
}
