//! Backups of directories in restic's format.
//!
//! `rustic_core` handles keys, reads for a restore, prunes and checks. A backup writes its trees, packs and index files
//! itself, since rustic's archiver converts every node of a snapshot and passes each between several threads.
//!
//! Each operation runs in a child process, the worker, so its memory is returned, and a hung disk, a panic or a hostile
//! repository costs only that process. The worker has no access to the repository of its own: it asks the parent, which
//! serves it from a [`Storage`]. Dropping a future or a [`Backup`] kills the worker.
//!
//! A snapshot has one directory, `/volume`, so that it keeps the owner and mode of the copied directory itself.
//!
//! The worker needs no chroot. It opens one name at a time, relative to an open directory, and follows no link.
//!
//! | module | job |
//! |---|---|
//! | `repository` | the operations, in the parent |
//! | `storage` | a repository's files |
//! | `process` | starts a worker and serves its requests |
//! | `protocol` | the messages between the two |
//! | `worker` | all that runs in the child |

mod error;
mod process;
mod protocol;
mod repository;
mod storage;
mod types;
mod worker;

pub use error::Error;
pub use process::Worker;
pub use repository::{Backup, Repository, create, unlock};
pub use storage::{FileKind, Id, InvalidId, MAX_FILE_BYTES, Storage};
pub use types::{MasterKey, OnDamage, Restored, Snapshot};
pub use worker::worker_main;
