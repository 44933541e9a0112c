//! A repository in a directory, which restic can open too.

use std::{
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use rudder_restic::{FileKind, Id, Storage};

#[derive(Clone)]
pub struct Directory {
    pub path: PathBuf,
    pub syncs: bool,
}

impl Directory {
    pub fn files(&self, kind: FileKind) -> io::Result<Vec<(Id, u64)>> {
        fn collect(path: &Path, files: &mut Vec<(Id, u64)>) -> io::Result<()> {
            let metadata = fs::metadata(path)?;
            if metadata.is_dir() {
                return fs::read_dir(path)?.try_for_each(|entry| collect(&entry?.path(), files));
            }
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let id = if name == "config" { Some(Id::default()) } else { name.parse().ok() };
            files.extend(id.map(|id| (id, metadata.len())));
            Ok(())
        }
        let path = self.path.join(kind.name());
        let mut files = Vec::new();
        if path.exists() {
            collect(&path, &mut files)?;
        }
        Ok(files)
    }

    pub fn get(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let path = self.path.join(kind.path(id));
        let Some(range) = range else { return fs::read(path).map(Bytes::from) };
        let mut content = vec![0; (range.end - range.start) as usize];
        File::open(path)?.read_exact_at(&mut content, range.start)?;
        Ok(content.into())
    }

    pub fn put(&self, kind: FileKind, id: Id, content: &[u8]) -> io::Result<()> {
        let path = self.path.join(kind.path(id));
        let directory = path.parent().unwrap_or(&self.path);
        fs::create_dir_all(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.path)?;
        file.write_all(content)?;
        if self.syncs {
            file.as_file().sync_all()?;
        }
        file.persist_noclobber(&path)?;
        if self.syncs { File::open(directory)?.sync_all() } else { Ok(()) }
    }

    pub fn delete(&self, kind: FileKind, id: Id) -> io::Result<()> {
        match fs::remove_file(self.path.join(kind.path(id))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn spawn<T: Send + 'static>(
        &self,
        action: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let directory = self.clone();
        async { tokio::task::spawn_blocking(|| action(directory)).await? }.boxed()
    }
}

impl Storage for Directory {
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>> {
        self.spawn(move |directory| directory.files(kind))
    }

    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>> {
        self.spawn(move |directory| directory.get(kind, id, range))
    }

    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.spawn(move |directory| directory.put(kind, id, &content))
    }

    fn remove(&self, kind: FileKind, id: Id) -> BoxFuture<'_, io::Result<()>> {
        self.spawn(move |directory| directory.delete(kind, id))
    }
}
