//! Holds request bodies until they are complete: small ones in memory, and others in temporary files.
//!
//! A file has no name, so the kernel frees it when its request ends, even if the process is killed.

use std::{
    fs::File,
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{sync::Semaphore, task::spawn_blocking};

use crate::proxy::budget::{Account, Charge, Use};

/// Every user may write there, and unlike `/tmp` it is not in memory.
const DIRECTORY: &str = "/var/tmp";
/// Any client can send a body, and the disk may also have the store. The kubelet evicts pods below 5 %.
const RESERVE_PERCENT: u64 = 6;
/// A larger body goes to a file, in pieces of about this size.
const BATCH: usize = 64 * 1024;
/// A disk that hangs must leave threads for passwords and name lookups. Further operations wait.
const MAX_THREADS: usize = 16;

pub struct Spool {
    directory: PathBuf,
    /// The share of the file system that bodies leave free.
    reserve_percent: u64,
    threads: Arc<Semaphore>,
}

impl Default for Spool {
    fn default() -> Self {
        Self::new(DIRECTORY.into(), RESERVE_PERCENT)
    }
}

impl Spool {
    pub fn new(directory: PathBuf, reserve_percent: u64) -> Self {
        Self { directory, reserve_percent, threads: Arc::new(Semaphore::new(MAX_THREADS)) }
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let permit = self.threads.clone().acquire_owned().await.map_err(io::Error::other)?;
        let running = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await?
    }

    fn has_room(&self, free_blocks: u64, blocks: u64) -> bool {
        free_blocks >= blocks / 100 * self.reserve_percent
    }
}

/// One body. Its start is in the file, and the rest in memory.
pub struct Spooled {
    spool: Arc<Spool>,
    file: Option<Arc<File>>,
    file_size: u64,
    rest: Vec<u8>,
    account: Arc<Account>,
    /// For the capacity of `rest`.
    charge: Charge,
}

impl Spooled {
    pub fn new(spool: Arc<Spool>, account: Arc<Account>) -> Self {
        let charge = account.charge(Use::Upload, 0);
        Self { spool, file: None, file_size: 0, rest: Vec::new(), account, charge }
    }

    pub async fn append(&mut self, data: &[u8]) -> io::Result<()> {
        let capacity = self.rest.capacity();
        self.rest.extend_from_slice(data);
        if self.rest.capacity() != capacity {
            self.charge = self.account.charge(Use::Upload, self.rest.capacity());
        }
        self.charge.note_written(data.len());
        if self.rest.len() <= BATCH {
            return Ok(());
        }
        let spool = self.spool.clone();
        let file = self.file.take();
        let batch = std::mem::take(&mut self.rest);
        let write = move || {
            let file = file.map_or_else(|| tempfile::tempfile_in(&spool.directory).map(Arc::new), Ok)?;
            let disk = rustix::fs::fstatvfs(&file)?;
            if !spool.has_room(disk.f_bavail, disk.f_blocks) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            (&*file).write_all(&batch)?;
            Ok((Some(file), batch))
        };
        (self.file, self.rest) = self.spool.run(write).await?;
        self.file_size += self.rest.len() as u64;
        self.rest.clear();
        Ok(())
    }

    pub fn into_stream(self) -> BoxStream<'static, io::Result<Bytes>> {
        let next = |(mut body, offset): (Self, u64)| async move {
            let data = body.read(offset).await?;
            let end = offset + data.len() as u64;
            Ok((end > offset).then(|| (Bytes::from(data), (body, end))))
        };
        stream::try_unfold((self, 0), next).boxed()
    }

    /// Returns the piece at `offset`, which is empty at the end. The part in memory can be read only once.
    async fn read(&mut self, offset: u64) -> io::Result<Vec<u8>> {
        let Some(file) = self.file.clone().filter(|_| offset < self.file_size) else {
            return Ok(std::mem::take(&mut self.rest));
        };
        let mut data = vec![0; (self.file_size - offset).min(BATCH as u64) as usize];
        self.spool.run(move || file.read_exact_at(&mut data, offset).map(|()| data)).await
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            // Closing a large file waits until the file system has freed it.
            spawn_blocking(move || drop(file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kubelet begins to remove images when 8 % are free, and to evict pods at 5 %.
    #[test]
    fn a_disk_that_the_kubelet_keeps_in_order_has_room() {
        let spool = Spool::default();
        assert!(spool.has_room(80_000, 1_000_000) && !spool.has_room(50_000, 1_000_000));
    }
}
