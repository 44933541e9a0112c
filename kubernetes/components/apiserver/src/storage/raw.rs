//! Access to keys whose values may not be readable. Nothing is converted, so no conversion webhook is called.

use bytes::Bytes;
use client::{Compare, Delete, Get, Keys, Op, Txn, mvccpb};

use super::{At, KEYS_PER_TXN, Storage, fence};
use crate::api::Status;

/// A key in the store.
pub(crate) struct Raw {
    pub key: Bytes,
    pub revision: i64,
    /// The size of the value in the store.
    pub bytes: usize,
    /// The decrypted value, or why it cannot be decrypted.
    pub value: Result<Bytes, String>,
}

impl Storage {
    /// Gets the latest state of a key. Only a failure of the store is an error.
    pub(crate) async fn get_raw(&self, key: &str) -> Result<Option<Raw>, Status> {
        let response = self.range("get", key, Get::key(key.to_owned()), At::Newest).await?;
        let Some(found) = response.kvs.into_iter().next() else { return Ok(None) };
        Ok(Some(self.raw(found).await))
    }

    /// Gets the first few keys from `start` up to `end`. The result is empty only if there are none.
    pub(crate) async fn page_raw(&self, start: Bytes, end: Bytes) -> Result<Vec<Raw>, Status> {
        let label = String::from_utf8_lossy(&start).into_owned();
        let get = Get::new(Keys::range(start, end)).limit(KEYS_PER_TXN as i64);
        let mut page = Vec::new();
        for found in self.range("list", &label, get, At::Newest).await?.kvs {
            page.push(self.raw(found).await);
        }
        Ok(page)
    }

    /// Deletes a key. Returns false instead if it has changed since it was read.
    pub(crate) async fn remove_raw(&self, raw: &Raw) -> Result<bool, Status> {
        self.last_written.lock().take(&raw.key);
        let txn = Txn::new()
            .when(Compare::mod_revision(raw.key.clone()).equals(raw.revision))
            .then(Op::delete(Delete::key(raw.key.clone())));
        Ok(fence::commit(self, txn).await?.succeeded)
    }

    async fn raw(&self, found: mvccpb::KeyValue) -> Raw {
        let key = found.key.clone();
        let revision = found.mod_revision;
        let bytes = found.value.len();
        let value = self.decrypt(found).await.map(|stored| stored.value).map_err(|(_, why)| why);
        Raw { key, revision, bytes, value }
    }
}
