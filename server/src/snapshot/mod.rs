//! Backups: the Snapshot RPC sends the store as a file of etcd's, which `etcdutl` and etcd itself read.
//!
//! ```text
//! the state at one point ─> offline: export.rs: etcd's buckets and pages ─> producer.rs: blocks ─> stream.rs: client
//! ```
//!
//! Nothing is written to disk. The state is a RocksDB snapshot, which holds up no writer. It is read at the client's
//! pace.

mod producer;
mod stream;

pub use stream::{SnapshotStream, Snapshots};
