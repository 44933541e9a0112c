//! Holds request bodies until they are forwarded: small ones in memory, and others in temporary files.
//!
//! A file has no name, so the kernel frees it when its request ends, even if the process is killed.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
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
    /// The size of all bodies' files.
    used: AtomicU64,
    threads: Arc<Semaphore>,
}

impl Default for Spool {
    fn default() -> Self {
        Self::new(DIRECTORY.into(), RESERVE_PERCENT)
    }
}

impl Spool {
    pub fn new(directory: PathBuf, reserve_percent: u64) -> Self {
        Self { directory, reserve_percent, used: AtomicU64::new(0), threads: Arc::new(Semaphore::new(MAX_THREADS)) }
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let permit = self.threads.clone().acquire_owned().await.map_err(io::Error::other)?;
        let running = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await?
    }

    /// Whether a body with `own` bytes on the disk may add a batch. What stays free beyond the reserve must be as large
    /// as all bodies, and as this one again. So all take at most half of the room, and one leaves some for the others.
    fn has_room(&self, own: u64, batch: u64, free: u64, disk_size: u64) -> bool {
        let spare = free.saturating_sub(disk_size / 100 * self.reserve_percent + batch);
        spare >= (self.used.load(Relaxed) + batch) + (own + batch)
    }

    /// Appends a batch to a body's file, which has `own` bytes.
    fn write(&self, file: &mut Option<Arc<File>>, own: u64, batch: &[u8]) -> io::Result<()> {
        let file = match file {
            Some(file) => file,
            None => file.insert(tempfile::tempfile_in(&self.directory)?.into()),
        };
        let disk = rustix::fs::fstatvfs(&**file)?;
        if !self.has_room(own, batch.len() as u64, disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(batch, own)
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

    /// If the disk has no room, it fails but keeps the data, so the body can still be read.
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
        let mut file = self.file.take();
        let own = self.file_size;
        let batch = std::mem::take(&mut self.rest);
        let write = move || Ok((spool.write(&mut file, own, &batch), file, batch));
        let written;
        (written, self.file, self.rest) = self.spool.run(write).await?;
        written?;
        self.spool.used.fetch_add(self.rest.len() as u64, Relaxed);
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
        self.spool.used.fetch_sub(self.file_size, Relaxed);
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
        assert!(spool.has_room(0, 1, 80_000, 1_000_000));
        assert!(!spool.has_room(0, 1, 50_000, 1_000_000));
    }

    #[test]
    fn endless_bodies_take_at_most_half_of_the_room_and_one_leaves_some_for_the_next() {
        const ROOM: u64 = 30_000;
        let spool = Spool::new(PathBuf::new(), 0);
        let fill = || {
            let mut own = 0;
            while spool.has_room(own, 1, ROOM - spool.used.load(Relaxed), ROOM) {
                spool.used.fetch_add(1, Relaxed);
                own += 1;
            }
            own
        };
        assert_eq!([fill(), fill()], [ROOM / 3, ROOM / 9]);
        while fill() > 0 {}
        assert!(spool.used.load(Relaxed) <= ROOM / 2);
    }

    #[tokio::test]
    async fn a_body_counts_until_it_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Arc::new(Spool::new(directory.path().into(), 0));
        let mut body = Spooled::new(spool.clone(), crate::proxy::budget::Budget::new().open());
        body.append(&[0; BATCH + 1]).await.unwrap();
        assert_eq!(spool.used.load(Relaxed), BATCH as u64 + 1);
        drop(body);
        assert_eq!(spool.used.load(Relaxed), 0);
    }
}
