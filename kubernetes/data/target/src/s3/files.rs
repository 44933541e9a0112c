//! The requests that the volumes' repositories need besides [`Objects`].

use std::ops::Range;

use anyhow::ensure;
use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::{GetOptions, ObjectMeta, ObjectStore as _};

use super::{Bucket, Listed, Objects, is_not_implemented};

#[derive(Debug, thiserror::Error)]
#[error("{name} has {length} bytes, more than Rudder writes")]
pub struct TooLarge {
    pub name: String,
    pub length: u64,
}

impl Bucket {
    /// The names of the directories in `dir`, and the objects directly in it. `dir` is empty or ends with a slash.
    pub async fn children(&self, dir: &str) -> anyhow::Result<(Vec<String>, Vec<Listed>)> {
        let found = self.store.list_with_delimiter(Some(&self.path(dir))).await.map_err(|error| self.explain(error))?;
        let dirs = found.common_prefixes.iter().filter_map(|path| path.filename()).map(str::to_owned);
        Ok((dirs.collect(), self.listed(&found.objects)))
    }

    /// All objects below `dir`, which ends with a slash.
    pub async fn list_below(&self, dir: &str) -> anyhow::Result<Vec<Listed>> {
        let objects: Vec<ObjectMeta> =
            self.store.list(Some(&self.path(dir))).try_collect().await.map_err(|error| self.explain(error))?;
        Ok(self.listed(&objects))
    }

    /// Reads an object or a part of it, of at most `limit` bytes. `None` if the bucket exists and has no such object.
    pub async fn read(&self, name: &str, range: Option<Range<u64>>, limit: u64) -> anyhow::Result<Option<Bytes>> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let response = match self.store.get_opts(&self.path(name), options).await {
            Err(error @ object_store::Error::NotFound { .. }) if !error.to_string().contains("NoSuchBucket") => {
                return Ok(None);
            }
            // Older releases of Ceph deny a missing key, and so does Amazon if the right to list is limited to a prefix.
            Err(error @ object_store::Error::PermissionDenied { .. }) => {
                let is_missing = self.is_listed(name).await.is_ok_and(|is_listed| !is_listed);
                return if is_missing { Ok(None) } else { Err(self.explain(error)) };
            }
            response => response.map_err(|error| self.explain(error))?,
        };
        let length = response.range.end - response.range.start;
        ensure!(length <= limit, TooLarge { name: name.to_owned(), length });
        Ok(Some(response.bytes().await.map_err(|error| self.explain(error))?))
    }

    async fn is_listed(&self, name: &str) -> anyhow::Result<bool> {
        let dir = name.rfind('/').map_or("", |slash| &name[..=slash]);
        let (_, objects) = self.children(dir).await?;
        Ok(objects.iter().any(|object| object.name == name))
    }

    /// Like [`Objects::create`], also on a server that refuses conditional writes.
    pub async fn add(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool> {
        match self.create(name, bytes.clone()).await {
            Err(error) if is_not_implemented(&error) => {
                let is_new = self.read(name, Some(0..1), 1).await?.is_none();
                if is_new {
                    self.put(name, bytes).await?;
                }
                Ok(is_new)
            }
            // `object_store` also takes every 409 for an object that exists, but a conflict stores nothing.
            Ok(false) => {
                let exists = self.read(name, Some(0..1), 1).await?.is_some();
                ensure!(exists, "{} has refused {name} with a conflict", self.host);
                Ok(false)
            }
            created => created,
        }
    }
}
