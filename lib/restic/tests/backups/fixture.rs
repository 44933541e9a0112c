//! A volume and its repository in a temporary directory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use rudder_restic::{Backup, Error, FileKind, Id, MasterKey, OnDamage, Repository, Snapshot, Worker};
use rustix::{
    mount::{MountPropagationFlags, UnmountFlags},
    thread::UnshareFlags,
};
use tempfile::TempDir;

use crate::directory::Directory;

pub const PASSWORD: &str = "correct horse";
pub const NO_LIMIT: Duration = Duration::from_secs(600);

pub fn worker() -> Worker {
    worker_behind("env", &[])
}

/// A worker that is started by another program.
pub fn worker_behind(program: &str, arguments: &[&str]) -> Worker {
    let this = std::env::current_exe().unwrap();
    let test = [this.to_str().unwrap(), "--exact", "a_worker_that_ends_without_an_answer_is_an_error"];
    Worker::new(program, &[arguments, &test].concat())
}

/// The key and the files of an empty repository, made once because scrypt is slow.
static TEMPLATE: LazyLock<(MasterKey, Vec<(FileKind, Id, Bytes)>)> = LazyLock::new(|| {
    let temporary = TempDir::new().unwrap();
    let storage = Directory { path: temporary.path().to_owned(), syncs: false };
    let shared = Arc::new(storage.clone());
    let create =
        || tokio::runtime::Runtime::new().unwrap().block_on(rudder_restic::create(&worker(), shared, PASSWORD));
    let (_, key) = std::thread::spawn(create).join().unwrap().unwrap();
    let files = [FileKind::Config, FileKind::Key].map(|kind| {
        let id = storage.files(kind).unwrap()[0].0;
        (kind, id, storage.get(kind, id, None).unwrap())
    });
    (key, files.into())
});

pub struct Fixture {
    pub temporary: TempDir,
    /// Holds the volume, and is its staging directory.
    pub disk: PathBuf,
    pub volume: PathBuf,
    pub storage: Directory,
    pub key: MasterKey,
}

impl Fixture {
    pub fn new() -> Self {
        assert!(rustix::process::geteuid().is_root(), "these tests require root");
        let temporary = TempDir::new().unwrap();
        let storage = Directory { path: temporary.path().join("repository"), syncs: false };
        TEMPLATE.1.iter().for_each(|(kind, id, content)| storage.put(*kind, *id, content).unwrap());
        let disk = temporary.path().join("disk");
        let volume = disk.join("volume");
        fs::create_dir_all(&volume).unwrap();
        Self { temporary, disk, volume, storage, key: TEMPLATE.0.clone() }
    }

    pub fn on_tmpfs(size: &str) -> Self {
        Self::new().mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
    }

    /// ramfs has no extended attributes.
    pub fn on_ramfs() -> Self {
        Self::new().mount(&["-t", "ramfs", "ramfs"])
    }

    /// XFS has reflinks.
    pub fn on_xfs() -> Self {
        let fixture = Self::new();
        let image = fixture.temporary.path().join("image");
        fs::File::create(&image).unwrap().set_len(300 << 20).unwrap();
        run(Command::new("mkfs.xfs").arg(&image));
        fixture.mount(&["-o", "loop", image.to_str().unwrap()])
    }

    /// Only this thread sees the mount, and what it starts from now on.
    fn mount(self, arguments: &[&str]) -> Self {
        // SAFETY: the table of file descriptors stays shared.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        run(Command::new("mount").args(arguments).arg(&self.disk));
        fs::create_dir(&self.volume).unwrap();
        self
    }

    pub fn repository(&self) -> Repository {
        Repository::new(&worker(), Arc::new(self.storage.clone()), self.key.clone())
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.volume.join(name), content).unwrap();
    }

    pub async fn begin(&self) -> Backup {
        self.repository().begin_backup(&self.volume, &self.disk, &[]).await.unwrap()
    }

    pub async fn back_up(&self) -> Snapshot {
        self.back_up_to(&self.repository()).await.unwrap()
    }

    pub async fn back_up_to(&self, repository: &Repository) -> Result<Snapshot, Error> {
        repository.begin_backup(&self.volume, &self.disk, &[]).await?.finish(Vec::new()).await
    }

    pub fn empty_directory(&self) -> PathBuf {
        TempDir::new_in(&self.temporary).unwrap().keep()
    }

    pub async fn restore(&self, snapshot: &Snapshot) -> PathBuf {
        let directory = self.empty_directory();
        self.repository().restore(snapshot.id, &directory, OnDamage::Fail).await.unwrap();
        directory
    }

    pub fn bytes(&self, kind: FileKind) -> u64 {
        self.storage.files(kind).unwrap().iter().map(|file| file.1).sum()
    }

    pub fn restic(&self, arguments: &[&str]) {
        let mut restic = Command::new("restic");
        run(restic
            .env("RESTIC_PASSWORD", PASSWORD)
            .args(["--no-cache", "--no-lock", "-r"])
            .arg(&self.storage.path)
            .args(arguments));
    }

    pub fn restore_with_restic(&self, snapshot: &Snapshot) -> PathBuf {
        let directory = self.empty_directory();
        self.restic(&["restore", &snapshot.id.to_string(), "--target", directory.to_str().unwrap()]);
        directory.join(Path::new("volume"))
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.disk, UnmountFlags::DETACH);
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}; run script/setup --test"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
}

/// Makes the files old enough for a backup to trust their timestamps.
pub async fn settle() {
    // A file's age is the condition, and its ctime cannot be set.
    tokio::time::sleep(Duration::from_millis(2100)).await;
}
