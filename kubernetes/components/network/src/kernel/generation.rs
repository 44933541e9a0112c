//! Tells whether anything but this process's updates of its tables has changed the nftables ruleset.
//!
//! The kernel counts the transactions of all programs. Ours are subtracted, or each change of an endpoint or a
//! policy would make every other table and the host's firewall due for a check.

use std::{collections::BTreeMap, io, os::unix::fs::MetadataExt as _, sync::Arc};

use parking_lot::Mutex;
use socket2::Socket;
use tokio::sync::RwLock;

use super::{batch::Batch, netlink};
use crate::Error;

const GET_GENERATION: u16 = 0x0a10;
const GENERATION_ID: u16 = 1;

/// The number of batches that this process has committed. Each is committed under the write lock.
pub type OwnBatches = Arc<RwLock<u32>>;

/// The kernel has a counter for each network namespace.
pub fn own_batches() -> OwnBatches {
    static BY_NAMESPACE: Mutex<BTreeMap<u64, OwnBatches>> = Mutex::new(BTreeMap::new());
    let namespace = std::fs::metadata("/proc/thread-self/ns/net").map_or(0, |file| file.ino());
    BY_NAMESPACE.lock().entry(namespace).or_default().clone()
}

#[derive(Default)]
pub struct Generation(Option<(Socket, OwnBatches)>);

impl Generation {
    /// The socket stays open, because closing one waits until the kernel has freed the deleted elements.
    fn take(&mut self) -> io::Result<(Socket, OwnBatches)> {
        self.0.take().map_or_else(|| Ok((netlink::open(libc::NETLINK_NETFILTER)?, own_batches())), Ok)
    }

    /// Returns a number that every other transaction changes, or `None` if it cannot be read.
    pub async fn read(&mut self) -> Option<u32> {
        let (socket, own) = self.take().ok()?;
        let count = own.read().await;
        let mut generation = None;
        let take = |message: &[u8]| {
            let id = netlink::value(message.get(4..).unwrap_or_default(), GENERATION_ID);
            generation = id.and_then(|id| netlink::bytes(id, 0)).map(|id| u32::from_be_bytes(id).wrapping_sub(*count));
            false
        };
        netlink::request(&socket, GET_GENERATION, false, &[0; 4], take).ok()?;
        drop(count);
        self.0 = Some((socket, own));
        generation
    }
}

/// Commits a batch on a blocking thread.
pub async fn commit(socket: Arc<Socket>, batch: Batch) -> Result<(), Error> {
    blocking(move || batch.commit(&socket)).await
}

/// Commits a batch that is not to change the generation. It must change an element or a chain, because the
/// kernel does not count an empty transaction.
pub async fn commit_counted(socket: Arc<Socket>, batch: Batch) -> Result<(), Error> {
    let own = own_batches();
    blocking(move || {
        let mut count = own.blocking_write();
        batch.commit(&socket)?;
        *count = count.wrapping_add(1);
        Ok(())
    })
    .await
}

async fn blocking(commit: impl FnOnce() -> Result<(), Error> + Send + 'static) -> Result<(), Error> {
    tokio::task::spawn_blocking(commit).await.map_err(|error| Error::Netlink(error.into()))?
}
