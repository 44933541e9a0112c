//! The files of one volume's repository in the target.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use restic::{FileKind, Id, MAX_FILE_BYTES, Storage};
use target::{Target, s3::Listed};

#[derive(Clone)]
pub struct RepositoryFiles {
    target: Target,
    volume: String,
}

impl RepositoryFiles {
    pub fn new(target: &Target, volume: &str) -> Self {
        Self { target: target.clone(), volume: volume.to_owned() }
    }

    /// The repository's path or URL.
    pub fn place(&self) -> String {
        format!("{}/{}", self.target.place, self.volume)
    }

    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::new(self.clone())
    }

    /// The name of a file in the target.
    pub fn name(&self, kind: FileKind, id: Id) -> String {
        format!("{}/{}", self.volume, kind.path(id))
    }

    pub async fn config(&self) -> anyhow::Result<Option<Bytes>> {
        self.target.read(&self.name(FileKind::Config, Id::default()), None, MAX_FILE_BYTES as u64).await
    }

    pub async fn listed(&self, kind: FileKind) -> anyhow::Result<Vec<(Id, Listed)>> {
        let files = match kind {
            FileKind::Config => self.target.children(&format!("{}/", self.volume)).await?.1,
            _ => self.target.list_below(&format!("{}/{}/", self.volume, kind.name())).await?,
        };
        let named = files.into_iter().filter_map(|file| {
            let id =
                if kind == FileKind::Config { Id::default() } else { file.name.rsplit('/').next()?.parse().ok()? };
            (file.name == self.name(kind, id)).then_some((id, file))
        });
        Ok(named.collect())
    }
}

fn failure(error: anyhow::Error) -> io::Error {
    io::Error::other(format!("{error:#}"))
}

impl Storage for RepositoryFiles {
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>> {
        async move { Ok(self.listed(kind).await.map_err(failure)?.iter().map(|(id, file)| (*id, file.bytes)).collect()) }
            .boxed()
    }

    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>> {
        async move {
            let name = self.name(kind, id);
            let found = self.target.read(&name, range, MAX_FILE_BYTES as u64).await.map_err(failure)?;
            found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{name} is missing")))
        }
        .boxed()
    }

    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        async move {
            if kind != FileKind::Config {
                return self.target.add_by_hash(&self.name(kind, id), content).await.map_err(failure);
            }
            let is_new = self.target.add(&self.name(kind, id), content).await.map_err(failure)?;
            if is_new { Ok(()) } else { Err(io::ErrorKind::AlreadyExists.into()) }
        }
        .boxed()
    }

    fn remove(&self, kind: FileKind, id: Id) -> BoxFuture<'_, io::Result<()>> {
        async move { self.target.remove(&self.name(kind, id)).await.map_err(failure) }.boxed()
    }
}
