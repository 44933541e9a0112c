//! The thread that reads the store and hands the snapshot's file to the stream, block by block.

use std::{
    io::{self, Write},
    panic, thread,
};

use bytes::Bytes;
use offline::export::{Plan, WriteError};
use ring::digest::{Context, SHA256};
use storage::Store;
use tokio::sync::mpsc;

use crate::version;

/// Every block but the last has this size.
pub const BLOCK_BYTES: usize = 256 << 10;
/// Added to the thread's nice value: requests go first, and on a busy CPU it still gets a third of another's share.
const NICE: libc::c_int = 5;

/// A piece of the file.
pub struct Block {
    pub bytes: Bytes,
    /// Of the file, behind this block.
    pub remaining_bytes: u64,
}

/// Sends the whole file, and returns its SHA-256. It blocks while the channel is full, and fails once it is closed.
pub fn run(store: &Store, blocks: &mpsc::Sender<Block>) -> Result<Bytes, WriteError> {
    // Not on the caller's thread, which belongs to a pool: only root could raise its priority again.
    thread::scope(|scope| {
        let producer = thread::Builder::new().name("snapshot".into()).spawn_scoped(scope, || {
            // SAFETY: `nice` takes no pointer. On Linux it affects this thread alone, and a failure changes nothing.
            unsafe { libc::nice(NICE) };
            produce(store, blocks)
        })?;
        producer.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

fn produce(store: &Store, blocks: &mpsc::Sender<Block>) -> Result<Bytes, WriteError> {
    let storage_version = version::backup_text(store);
    store.export(|state| {
        let plan = Plan::new(state, &storage_version, || !blocks.is_closed())?;
        tracing::info!(total_bytes = plan.bytes(), storage_version, "sending database snapshot to client");
        let block = Vec::with_capacity(BLOCK_BYTES);
        let out =
            plan.write(BlockWriter { blocks, block, remaining_bytes: plan.bytes(), sha256: Context::new(&SHA256) })?;
        assert_eq!(out.remaining_bytes, 0, "the file has the length that was announced");
        Ok(Bytes::copy_from_slice(out.sha256.finish().as_ref()))
    })
}

struct BlockWriter<'a> {
    blocks: &'a mpsc::Sender<Block>,
    block: Vec<u8>,
    /// Not sent yet.
    remaining_bytes: u64,
    sha256: Context,
}

impl Write for BlockWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let bytes = Bytes::from(std::mem::replace(&mut self.block, Vec::with_capacity(BLOCK_BYTES)));
        self.sha256.update(&bytes);
        self.remaining_bytes -= bytes.len() as u64;
        let block = Block { bytes, remaining_bytes: self.remaining_bytes };
        self.blocks.blocking_send(block).map_err(|_| io::Error::other("the client has gone"))
    }
}
