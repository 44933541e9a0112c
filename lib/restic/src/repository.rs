//! The operations on a repository. Each starts a worker.

use std::{path::Path, sync::Arc, time::Duration};

use crate::{
    error::Error,
    process::{Process, Worker},
    protocol::{Command, Operation},
    storage::{Id, Storage},
    types::{MasterKey, OnDamage, Restored, Snapshot},
};

/// Creates a repository, and returns its id and key. It can be repeated after an interruption.
///
/// Fails with [`Error::Exists`] if there is one, and with [`Error::Damaged`] if there is data without a config.
/// `restic --password-file` trims white space, so the password should have none around it.
pub async fn create(worker: &Worker, storage: Arc<dyn Storage>, password: &str) -> Result<(Id, MasterKey), Error> {
    Process::start(worker, storage)?.call(&Command::Create { password: password.to_owned() }).await
}

/// Returns a repository's id and key, or [`Error::NoRepository`] or [`Error::WrongPassword`]. Like [`create`] and
/// [`Repository::set_password`], it takes 128 MiB and some tenths of a second, for scrypt.
pub async fn unlock(worker: &Worker, storage: Arc<dyn Storage>, password: &str) -> Result<(Id, MasterKey), Error> {
    Process::start(worker, storage)?.call(&Command::Unlock { password: password.to_owned() }).await
}

/// A repository with its key. Each operation can fail with [`Error::NoRepository`] or [`Error::WrongKey`].
#[derive(Clone)]
pub struct Repository {
    worker: Worker,
    storage: Arc<dyn Storage>,
    key: MasterKey,
    prune_delay: Duration,
    parent: Option<Id>,
    subdirectory: Option<String>,
}

impl Repository {
    pub fn new(worker: &Worker, storage: Arc<dyn Storage>, key: MasterKey) -> Self {
        Self {
            worker: worker.clone(),
            storage,
            key,
            prune_delay: Duration::from_secs(23 * 3600),
            parent: None,
            subdirectory: None,
        }
    }

    /// Replaces the 23 hours of [`forget_and_prune`](Self::forget_and_prune).
    pub fn with_prune_delay(self, prune_delay: Duration) -> Self {
        Self { prune_delay, ..self }
    }

    /// Names the snapshot whose unchanged files a backup does not read. Without it, all are read to find the newest.
    pub fn with_parent(self, parent: Option<Id>) -> Self {
        Self { parent, ..self }
    }

    /// Names the entry of a backup's directory that is copied in its place. A link fails the backup.
    pub fn with_subdirectory(self, subdirectory: Option<String>) -> Self {
        Self { subdirectory, ..self }
    }

    /// The repository's id. It proves that the key fits.
    pub async fn id(&self) -> Result<Id, Error> {
        self.run(Operation::Id).await
    }

    /// Makes this the only password. The master key stays.
    pub async fn set_password(&self, password: &str) -> Result<(), Error> {
        self.run(Operation::SetPassword { password: password.to_owned() }).await
    }

    /// Like [`set_password`](Self::set_password), but the other passwords stay.
    pub async fn add_password(&self, password: &str) -> Result<(), Error> {
        self.run(Operation::AddPassword { password: password.to_owned() }).await
    }

    /// All readable snapshots, the oldest first.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        self.run(Operation::Snapshots).await
    }

    /// Removes these snapshots, and frees the space that no other one needs.
    ///
    /// It is safe beside backups and restores, but not beside another prune: an unused pack is only marked once it is
    /// 23 hours old, and is removed by a call 23 hours after that. So call it now and then, also without snapshots.
    pub async fn forget_and_prune(&self, snapshots: &[Id]) -> Result<(), Error> {
        self.run(Operation::Prune { forget: snapshots.to_vec(), delay: self.prune_delay }).await
    }

    /// Removes those of `packs` that no index file names, which a prune does only if it rewrites the index. They must be
    /// too old for a running backup. Call it after a prune has succeeded: that shows that no snapshot needs them.
    pub async fn remove_unindexed(&self, packs: Vec<Id>) -> Result<(), Error> {
        self.run(Operation::RemoveUnindexed { packs }).await
    }

    /// Fails with [`Error::Damaged`] unless all that the snapshots need exists, and with `read_data` is intact.
    pub async fn check(&self, read_data: bool) -> Result<(), Error> {
        self.run(Operation::Check { read_data }).await
    }

    /// Fails with [`Error::Damaged`] unless the packs that a restore of this snapshot needs exist, and have their sizes.
    /// It does not read the files' contents.
    pub async fn check_snapshot(&self, snapshot: Id) -> Result<(), Error> {
        self.run(Operation::CheckSnapshot { snapshot }).await
    }

    /// Writes a snapshot into an existing empty directory, which gets the owner, mode and attributes of the original.
    /// Runs of zeros become holes. The caller syncs the file system, and removes what a failure leaves.
    ///
    /// Extended attributes that the file system does not support are left out. The result has up to 16 of their names.
    /// A snapshot whose top directory is lost fails whatever `on_damage` is.
    pub async fn restore(&self, snapshot: Id, directory: &Path, on_damage: OnDamage) -> Result<Restored, Error> {
        self.run(Operation::Restore { snapshot, directory: directory.into(), on_damage }).await
    }

    /// The first pass of a backup: uploads `directory` while it is in use, but writes no snapshot.
    ///
    /// `staging` is an existing directory outside of it, best on the same file system. The files in it have no names,
    /// so nothing is left to clean up. A file that cannot be read fails the backup; one that vanishes does not.
    /// What the repository had in a pack that is missing or has the wrong size is stored again.
    pub async fn begin_backup(&self, directory: &Path, staging: &Path, tags: &[String]) -> Result<Backup, Error> {
        let operation = Operation::Backup {
            directory: directory.into(),
            subdirectory: self.subdirectory.clone(),
            staging: staging.into(),
            tags: tags.to_vec(),
            parent: self.parent,
        };
        let mut process = Process::start(&self.worker, self.storage.clone())?;
        process.call::<()>(&Command::Open { key: self.key.clone(), operation }).await?;
        Ok(Backup { process, is_captured: false })
    }

    async fn run<T: serde::de::DeserializeOwned>(&self, operation: Operation) -> Result<T, Error> {
        let mut process = Process::start(&self.worker, self.storage.clone())?;
        process.call(&Command::Open { key: self.key.clone(), operation }).await
    }
}

/// A backup after its first pass. Dropping it leaves no snapshot.
pub struct Backup {
    process: Process,
    is_captured: bool,
}

impl Backup {
    /// Whether nothing has changed since the first pass read it. The writers may run meanwhile. If so, the first pass is
    /// the directory's state at the start of this call, and needs no [`capture`](Self::capture).
    ///
    /// What had changed within two seconds before the first pass counts as changed, as does everything on a file system
    /// whose timestamps are not trusted.
    pub async fn is_unchanged(&mut self) -> Result<bool, Error> {
        self.process.call(&Command::Compare).await
    }

    /// Pins the directory's present state. The caller keeps all writers still until this returns, which it does within
    /// `limit`. It does not use the storage.
    ///
    /// It calls `stat` on each entry, and clones each file that changed since the first pass. Without reflinks it reads those
    /// files, and copies their changed blocks to the staging directory, of whose free space it takes half at most.
    ///
    /// After an error or a cancellation it can be repeated, or [`finish`](Self::finish) gives the first pass.
    pub async fn capture(&mut self, limit: Duration) -> Result<(), Error> {
        self.is_captured = false;
        let command = Command::Capture { limit };
        // The worker watches the limit too, but not while it waits for a hung disk.
        let captured = tokio::time::timeout(limit, self.process.call::<()>(&command)).await;
        captured.map_err(|_| Error::CaptureTimedOut(limit))??;
        self.is_captured = true;
        Ok(())
    }

    /// Writes the snapshot: of the captured state, or else of what the first pass read. `tags` are added to those
    /// that the backup began with.
    pub async fn finish(mut self, tags: Vec<String>) -> Result<Snapshot, Error> {
        self.process.call(&Command::Finish { is_captured: self.is_captured, tags }).await
    }
}
