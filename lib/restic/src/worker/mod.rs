//! The worker process.
//!
//! | module | job |
//! |---|---|
//! | `parent` | the socket to the parent |
//! | `backend` | rustic's view of the storage |
//! | `keys` | creating and opening a repository |
//! | `maintenance` | listing, pruning and checking |
//! | `index` | loading the index, and whether it has all of a snapshot |
//! | `backup` | the steps of a backup |
//! | `scan`, `listing` | its first pass; what that has seen |
//! | `walk`, `capture`, `merge` | finding what has changed since, pinning it, and the second pass |
//! | `entry` | whether a file's timestamps can be trusted |
//! | `archiver`, `packer` | from entries to blobs and trees; from those to packs and index files |
//! | `store`, `catalog` | what a backup reads of the repository, and of its index |
//! | `tree`, `pack`, `codec` | the parts of restic's format that a backup writes |
//! | `restore` | writing a snapshot into a directory |
//! | `files`, `metadata` | access to files that follows no link; their attributes in restic's terms |

mod archiver;
mod backend;
mod backup;
mod capture;
mod catalog;
mod codec;
mod entry;
mod files;
mod index;
mod keys;
mod listing;
mod maintenance;
mod merge;
mod metadata;
mod pack;
mod packer;
mod parent;
mod restore;
mod scan;
mod store;
mod tree;
mod walk;

use std::{path::Path, sync::Arc};

use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity},
};
use serde::Serialize;

use self::{backend::Backend, backup::Backup};
use crate::{
    error::Error,
    protocol::{Command, Operation},
    storage::Id,
    types::{MasterKey, Restored},
};

const CPUS_MAX: usize = 4;

/// The whole life of a worker. Call it first in `main`: it changes the process's limits, and never returns.
pub fn worker_main() -> ! {
    set_limits();
    let commands = match parent::connect() {
        Ok(commands) => commands,
        Err(error) => {
            eprintln!("this command is internal, and needs a socket as its standard input: {error}");
            std::process::exit(2);
        }
    };
    let backend = Arc::new(Backend::default());
    let mut backup: Option<Backup> = None;
    for command in commands {
        parent::reply(match (command, &mut backup) {
            (Command::Create { password }, _) => keys::create(&backend, password).and_then(json),
            (Command::Unlock { password }, _) => keys::unlock(&backend, password).and_then(json),
            (Command::Open { key, operation }, backup) => run(&backend, key, operation, backup),
            (Command::Compare, Some(backup)) => backup.is_unchanged().and_then(json),
            (Command::Capture { limit }, Some(backup)) => backup.capture(limit).and_then(json),
            (Command::Finish { is_captured, tags }, Some(backup)) => backup.finish(is_captured, tags).and_then(json),
            (_, None) => Err(Error::Worker("no backup has begun".to_owned())),
        });
    }
    std::process::exit(0)
}

fn run(
    backend: &Arc<Backend>,
    key: MasterKey,
    operation: Operation,
    backup: &mut Option<Backup>,
) -> Result<serde_json::Value, Error> {
    // Huge pages speed scrypt up, but would round up the memory of each of rustic's many threads.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let repository = keys::open(backend, &key)?;
    match operation {
        Operation::Id => json(Id(*repository.config().id)),
        Operation::SetPassword { password } => json(keys::set_password(&repository, &password)?),
        Operation::AddPassword { password } => json(keys::add_password(&repository, &password)?),
        Operation::Snapshots => json(maintenance::snapshots(&repository)?),
        Operation::Prune { forget, delay } => json(maintenance::prune(backend, &repository, &forget, delay)?),
        Operation::RemoveUnindexed { packs } => json(index::remove_unindexed(&repository, packs)?),
        Operation::Check { read_data } => json(maintenance::check(&repository, read_data)?),
        Operation::CheckSnapshot { snapshot } => {
            index::load_complete(backend, &key, maintenance::read_snapshot(&repository, snapshot)?.tree)?;
            json(())
        }
        Operation::Restore { snapshot, directory, on_damage } => {
            let incomplete = restore::restore(backend, &key, snapshot, Path::new(&directory), on_damage)?;
            json(Restored { unsupported_xattrs: Vec::from_iter(metadata::unsupported_xattrs()), incomplete })
        }
        Operation::Backup { mut directory, subdirectory, staging, tags, parent } => {
            if let Some(name) = subdirectory {
                directory = files::pin_subdirectory(Path::new(&directory), &name)?.into();
            }
            *backup =
                Some(Backup::begin(backend, &repository, Path::new(&directory), Path::new(&staging), tags, parent)?);
            json(())
        }
    }
}

fn json(value: impl Serialize) -> Result<serde_json::Value, Error> {
    serde_json::to_value(value).map_err(|error| Error::Worker(error.to_string()))
}

/// None of these is needed for a right result, so their errors are ignored.
fn set_limits() {
    let files = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files });
    // A hostile repository can ask for any amount of memory, and then the kernel should end this process.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    // rustic sizes its thread pools and queues by the number of CPUs, and has no setting for it.
    if let Ok(allowed) = sched_getaffinity(None) {
        let mut chosen = CpuSet::new();
        let first = sched_getcpu();
        let cpus = (0..CpuSet::MAX_CPU).map(|step| (first + step) % CpuSet::MAX_CPU);
        cpus.filter(|&cpu| allowed.is_set(cpu)).take(CPUS_MAX).for_each(|cpu| chosen.set(cpu));
        let _ = sched_setaffinity(None, &chosen);
    }
    // These threads mostly wait for the storage, and rustic deadlocks with a single one.
    let _ = rayon::ThreadPoolBuilder::new().num_threads(CPUS_MAX).build_global();
}
