//! The directory with the volumes' repositories. All functions block, and all names are relative to it.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use host::files;
use parking_lot::Mutex;

use crate::{
    s3::{Listed, TooLarge},
    series,
};

/// How the name of a file begins while it is written.
pub const PARTIAL: &str = ".partial-";
/// How the name of a replacement's statement begins. The id of the replaced cluster follows.
pub const STATEMENT_PREFIX: &str = "replaced-";
/// The file in the target with the password of all repositories, unless there is a passphrase.
pub const PASSWORD: &str = "password";
/// The file in a repository with the id of the cluster that it belongs to.
pub const CLUSTER: &str = "cluster";
/// The file in the target that is written to read the target's clock.
pub const CLOCK: &str = "clock";
/// What the directory of a repository may have.
const ENTRIES: [&str; 9] = ["config", "keys", "snapshots", "index", "data", "locks", "cluster", "pruned", "deleted"];
/// Twice what the store's backups leave free at most, so that those go on.
const RESERVE_BYTES: u64 = 4 << 30;

/// Two threads that replace a file would use the same temporary one.
static RECORDING: Mutex<()> = Mutex::new(());

pub struct Directory {
    pub root: PathBuf,
    /// The file in which a server records where it last saw `root`. Commands have none, and neither has a directory
    /// inside the data directory.
    pub record: Option<PathBuf>,
}

/// How the files in a repository begin that say which generations its volume has had.
pub const GENERATION_PREFIX: &str = "generation-";

/// What Rudder has created in a directory of repositories. Its own files, such as the password, count only if nothing
/// else would stay.
pub fn own_entries(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if root.is_file() {
        return Ok(Vec::new());
    }
    let is_own = |path: &PathBuf| {
        let name = series::name(path);
        name.starts_with(PARTIAL) || name.starts_with("pvc-") && is_repository(path)
    };
    let (mut own, others): (Vec<PathBuf>, Vec<PathBuf>) = series::entries(root)?.into_iter().partition(is_own);
    let is_own_file = |name: &str| [CLOCK, PASSWORD].contains(&name) || name.starts_with(STATEMENT_PREFIX);
    if others.iter().all(|path| path.is_file() && is_own_file(series::name(path))) {
        own.extend(others);
    }
    Ok(own)
}

fn is_repository(dir: &Path) -> bool {
    let is_known =
        |name: &str| ENTRIES.contains(&name) || name.starts_with("damaged-") || name.starts_with(GENERATION_PREFIX);
    dir.join(CLUSTER).is_file()
        && series::entries(dir).is_ok_and(|all| all.iter().map(|it| series::name(it)).all(is_known))
}

impl Directory {
    /// Whether the directory exists. It is an error if it is missing because its disk may not be mounted, which is
    /// the case if its parent is no longer the directory that it was seen in.
    pub fn exists(&self) -> anyhow::Result<bool> {
        let exists = self.root.try_exists()?;
        let (Some(record), Some(parent)) = (&self.record, self.root.parent()) else { return Ok(exists) };
        let found = parent.metadata().with_context(|| format!("--backup-dir {}", parent.display()))?;
        let place = format!("{}\n", self.root.display());
        let before = files::read_if_exists(record)?;
        let now = format!("{place}{} {}\n", found.dev(), found.ino());
        if before.as_ref() == Some(&now) {
            return Ok(exists);
        }
        if exists {
            let _recording = RECORDING.lock();
            if let Err(error) = files::write(record, &now, 0o600) {
                tracing::warn!("cannot record the backups' disk: {error}");
            }
        }
        ensure!(
            exists || !before.is_some_and(|before| before.starts_with(&place)),
            "the backups' disk is no longer mounted; mount it again, or begin new backups here with `mkdir -m 700 {}`",
            self.root.display()
        );
        Ok(exists)
    }

    pub fn create(&self) -> anyhow::Result<()> {
        if !self.exists()? {
            if let Some(parent) = self.root.parent().filter(|_| self.record.is_none()) {
                make(parent)?;
            }
            make(&self.root)?;
            self.exists()?;
        }
        Ok(())
    }

    /// Creates the directory of a repository, which no write does.
    pub fn add_repository(&self, volume: &str) -> anyhow::Result<()> {
        self.create()?;
        let (dirs, files) = self.children(&format!("{volume}/"))?;
        let names = files.iter().filter_map(|file| file.name.rsplit('/').next());
        if let Some(name) = dirs.iter().map(String::as_str).chain(names).find(|name| !ENTRIES.contains(name)) {
            bail!("it has {name:?}, so it is no repository; choose another --backup-dir");
        }
        Ok(make(&self.root.join(volume))?)
    }

    /// Whether this is the directory `other`, or would be once both exist.
    pub fn is(&self, other: &Path) -> bool {
        let resolve = |path: &Path| {
            let in_parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
            path.canonicalize().ok().or_else(in_parent).unwrap_or_else(|| path.to_owned())
        };
        resolve(&self.root) == resolve(other)
    }

    /// The names of the directories in `dir`, and the files directly in it. `dir` is empty or ends with a slash.
    pub fn children(&self, dir: &str) -> anyhow::Result<(Vec<String>, Vec<Listed>)> {
        let mut dirs = Vec::new();
        let mut files = Vec::new();
        for entry in self.found(fs::read_dir(self.root.join(dir)))?.into_iter().flatten() {
            let entry = entry?;
            let (Ok(name), Some(found)) = (entry.file_name().into_string(), self.found(entry.metadata())?) else {
                continue;
            };
            if found.is_dir() {
                dirs.push(name);
            } else {
                files.push(Listed { name: format!("{dir}{name}"), bytes: found.len(), modified: found.mtime() });
            }
        }
        Ok((dirs, files))
    }

    pub fn list_below(&self, dir: &str) -> anyhow::Result<Vec<Listed>> {
        let (dirs, mut files) = self.children(dir)?;
        for name in dirs {
            files.extend(self.list_below(&format!("{dir}{name}/"))?);
        }
        Ok(files)
    }

    pub fn read(&self, name: &str, range: Option<Range<u64>>, limit: u64) -> anyhow::Result<Option<Bytes>> {
        let Some(file) = self.found(File::open(self.root.join(name)))? else { return Ok(None) };
        let range = range.map_or_else(|| file.metadata().map(|found| 0..found.len()), Ok)?;
        let length = range.end - range.start;
        ensure!(length <= limit, TooLarge { name: name.to_owned(), length });
        let mut bytes = vec![0; length as usize];
        file.read_exact_at(&mut bytes, range.start).with_context(|| name.to_owned())?;
        Ok(Some(bytes.into()))
    }

    /// Writes a file durably, and returns whether it did. One that exists stays, unless `replaces`.
    pub fn write(&self, name: &str, bytes: &[u8], replaces: bool) -> anyhow::Result<bool> {
        ensure!(self.exists()?, "the directory is missing");
        let path = self.root.join(name);
        let partial = self.root.join(format!("{PARTIAL}{:x}", rand::random::<u64>()));
        // The first slash ends the repository's directory.
        for (end, _) in name.match_indices('/').skip(1) {
            make(&self.root.join(&name[..end]))?;
        }
        let write = || -> io::Result<bool> {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            let is_linked = !replaces && fs::hard_link(&partial, &path).is_ok();
            // Some file systems have no hard links.
            let is_renamed = !is_linked && (replaces || !path.try_exists()?);
            if is_renamed {
                fs::rename(&partial, &path)?;
            }
            atomic_file::sync_parent(&path)?;
            Ok(is_linked || is_renamed)
        };
        let written = write();
        // What stays is removed by the expiry.
        let _ = fs::remove_file(&partial);
        Ok(written?)
    }

    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let path = self.root.join(name);
        // A prune relies on the order of its removals.
        self.found(fs::remove_file(&path).and_then(|()| atomic_file::sync_parent(&path))).map(drop)
    }

    pub fn remove_repository(&self, volume: &str) -> anyhow::Result<()> {
        self.found(fs::remove_dir_all(self.root.join(volume))).map(drop)
    }

    pub fn has_room(&self, bytes: u64) -> anyhow::Result<bool> {
        ensure!(self.exists()?, "the directory is missing");
        let disk = rustix::fs::statvfs(&self.root)?;
        let [size, free] = [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        // The unit tests must pass however full the machine's disk is.
        let reserved = if cfg!(test) { 0 } else { reserve(size) };
        // Some network file systems report no size.
        Ok(size == 0 || free >= bytes + reserved)
    }

    /// A file counts as missing only while the disk is there.
    fn found<T>(&self, result: io::Result<T>) -> anyhow::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.exists().map(|_| None),
            result => Ok(Some(result?)),
        }
    }
}

/// What nodes leave free on a disk of this size. It may be the kubelet's, which evicts pods below 5 %.
fn reserve(size: u64) -> u64 {
    RESERVE_BYTES.clamp(size / 16, size / 10)
}

fn make(dir: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| atomic_file::sync_parent(dir)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_stop_before_the_kubelet_evicts_pods() {
        assert_eq!([10, 50, 1600].map(|gibibytes: u64| reserve(gibibytes << 30) >> 30), [1, 4, 100]);
    }
}
