//! The directory or the part of a bucket that has the volumes' repositories. All names are relative to it, and the name
//! of a directory is empty or ends with a slash.

use std::{
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cluster_config::{
    data_dir::DataDir,
    options::{backup::StorageOptions, s3_location::Location},
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use crate::{
    directory::Directory,
    place::Place,
    s3::{Bucket, Listed, Objects as _, VOLUMES},
};

/// The directory, in the default backup directory, with the repositories of moves in a cluster without a target. It
/// is not [`VOLUMES`], so that backups which were made with other flags are never taken for temporary.
pub const MOVES: &str = "moves";
const TEXT_BYTES_MAX: u64 = 4096;
/// How many threads a disk that hangs can hold.
const THREADS: usize = 16;
const DISK_TIMEOUT: Duration = Duration::from_secs(120);
/// The credentials are read again after this time, so they can be replaced without a restart.
const CLIENT_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Target {
    /// Its path or URL.
    pub place: Arc<str>,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    Directory(Arc<Disk>),
    Bucket(Arc<Remote>),
}

struct Disk {
    directory: Directory,
    threads: Arc<Semaphore>,
}

struct Remote {
    location: Location,
    flags: StorageOptions,
    client: Mutex<Option<(Bucket, Instant)>>,
}

impl Disk {
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Directory) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let disk = self.clone();
        let done = async move {
            let thread = disk.threads.clone().acquire_owned().await?;
            spawn_blocking(move || (work(&disk.directory), thread).0).await?
        };
        // A disk that hangs gives no event.
        timeout(DISK_TIMEOUT, done).await.context("the disk does not answer")?
    }
}

impl Remote {
    fn bucket(&self) -> anyhow::Result<Bucket> {
        let mut client = self.client.lock();
        if let Some((bucket, _)) = client.as_ref().filter(|(_, made)| made.elapsed() < CLIENT_LIFETIME) {
            return Ok(bucket.clone());
        }
        Ok(client.insert((Bucket::new(&self.location, &self.flags)?, Instant::now())).0.clone())
    }
}

/// The directory of a [branch](lifecycle::lineage::Lineage::branch), beside the series.
fn directory_of(branch: Option<&str>) -> String {
    branch.map_or(VOLUMES.into(), |trial| format!("{VOLUMES}-trial-{trial}"))
}

impl Target {
    pub fn in_place(place: &Place, flags: &StorageOptions, branch: Option<&str>) -> Self {
        match place {
            Place::Directory(dir) => Self::in_directory(dir, branch),
            Place::Bucket(location) => Self::in_bucket(location, flags, branch),
        }
    }

    pub fn of_server(flags: &StorageOptions, data_dir: &DataDir, branch: Option<&str>) -> Self {
        let record = branch.map_or("directory".into(), |trial| format!("directory-{trial}"));
        let (root, record) = match (&flags.backup_s3, &flags.backup_dir) {
            (Some(location), _) => return Self::in_bucket(location, flags, branch),
            (None, Some(dir)) => (dir.join(directory_of(branch)), Some(data_dir.volume_keys().join(record))),
            (None, None) => (data_dir.backups().join(MOVES), None),
        };
        Self::on_disk(Directory { root, record })
    }

    /// The target in a backup directory, for reading.
    pub fn in_directory(dir: &Path, branch: Option<&str>) -> Self {
        Self::on_disk(Directory { root: dir.join(directory_of(branch)), record: None })
    }

    pub fn in_bucket(location: &Location, flags: &StorageOptions, branch: Option<&str>) -> Self {
        let directory = directory_of(branch);
        let place = format!("{location}/{directory}").into();
        let mut location = location.clone();
        location.prefix += &format!("{directory}/");
        Self {
            place,
            kind: Kind::Bucket(Arc::new(Remote { location, flags: flags.clone(), client: Mutex::default() })),
        }
    }

    fn on_disk(directory: Directory) -> Self {
        let place = directory.root.display().to_string().into();
        Self { place, kind: Kind::Directory(Arc::new(Disk { directory, threads: Arc::new(Semaphore::new(THREADS)) })) }
    }

    /// Refuses a target in which the repository would be the volume's own `directory`.
    pub async fn check_is_apart(&self, directory: &Path) -> anyhow::Result<()> {
        let (Kind::Directory(disk), Some(root)) = (&self.kind, directory.parent().map(Path::to_owned)) else {
            return Ok(());
        };
        let is_same = disk.run(move |target| Ok(target.is(&root))).await?;
        ensure!(!is_same, "{} has the volumes themselves; choose another --backup-dir", self.place);
        Ok(())
    }

    /// Call it before the first write of a file that is in no repository.
    pub async fn create(&self) -> anyhow::Result<()> {
        let Kind::Directory(disk) = &self.kind else { return Ok(()) };
        disk.run(Directory::create).await
    }

    /// Call it before the first write to a repository.
    pub async fn add_repository(&self, volume: &str) -> anyhow::Result<()> {
        let (Kind::Directory(disk), volume) = (&self.kind, volume.to_owned()) else { return Ok(()) };
        disk.run(move |directory| directory.add_repository(&volume)).await
    }

    /// Removes all of a repository. What says whose it is goes last, so that an interrupted removal is continued.
    pub async fn remove_repository(&self, volume: &str, last: &[&str]) -> anyhow::Result<()> {
        let mut files = self.list_below(&format!("{volume}/")).await?;
        files.sort_by_key(|file| {
            let part = file.name.split('/').nth(1);
            (last.iter().position(|name| part == Some(*name)), part != Some("snapshots"))
        });
        for file in files {
            self.remove(&file.name).await?;
        }
        let (Kind::Directory(disk), volume) = (&self.kind, volume.to_owned()) else { return Ok(()) };
        disk.run(move |directory| directory.remove_repository(&volume)).await
    }

    /// The names of the directories in `dir`, and the files directly in it.
    pub async fn children(&self, dir: &str) -> anyhow::Result<(Vec<String>, Vec<Listed>)> {
        let dir = dir.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |root| root.exists().and_then(|_| root.children(&dir))).await,
            Kind::Bucket(remote) => remote.bucket()?.children(&dir).await,
        }
    }

    pub async fn list_below(&self, dir: &str) -> anyhow::Result<Vec<Listed>> {
        let dir = dir.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |directory| directory.list_below(&dir)).await,
            Kind::Bucket(remote) => remote.bucket()?.list_below(&dir).await,
        }
    }

    /// `None` if the target works, and has no such file. More than `limit` bytes are [`TooLarge`](crate::s3::TooLarge).
    pub async fn read(&self, name: &str, range: Option<Range<u64>>, limit: u64) -> anyhow::Result<Option<Bytes>> {
        // HTTP has no empty range.
        if range.as_ref().is_some_and(Range::is_empty) {
            return Ok(Some(Bytes::new()));
        }
        let name = name.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |directory| directory.read(&name, range, limit)).await,
            Kind::Bucket(remote) => remote.bucket()?.read(&name, range, limit).await,
        }
    }

    pub async fn read_text(&self, name: &str) -> anyhow::Result<Option<String>> {
        Ok(self.read(name, None, TEXT_BYTES_MAX).await?.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()))
    }

    /// Writes a file unless it exists, and returns whether it did.
    pub async fn add(&self, name: &str, bytes: Bytes) -> anyhow::Result<bool> {
        let name = name.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |directory| directory.write(&name, &bytes, false)).await,
            Kind::Bucket(remote) => remote.bucket()?.add(&name, bytes).await,
        }
    }

    /// Writes a file that is named after its contents. A bucket gets no condition, which some refuse after the upload.
    pub async fn add_by_hash(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        match &self.kind {
            Kind::Directory(_) => self.add(name, bytes).await.map(drop),
            Kind::Bucket(_) => self.replace(name, bytes).await,
        }
    }

    pub async fn replace(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        let name = name.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |directory| directory.write(&name, &bytes, true).map(drop)).await,
            Kind::Bucket(remote) => remote.bucket()?.put(&name, bytes).await,
        }
    }

    pub async fn remove(&self, name: &str) -> anyhow::Result<()> {
        let name = name.to_owned();
        match &self.kind {
            Kind::Directory(disk) => disk.run(move |directory| directory.remove(&name)).await,
            Kind::Bucket(remote) => remote.bucket()?.delete(&name).await,
        }
    }

    /// Whether a node may add this much.
    pub async fn has_room(&self, bytes: u64) -> anyhow::Result<bool> {
        let Kind::Directory(disk) = &self.kind else { return Ok(true) };
        disk.run(move |directory| directory.has_room(bytes)).await
    }
}
