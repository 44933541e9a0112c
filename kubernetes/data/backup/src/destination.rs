//! Which series a server writes to, while the disk of its backup directory comes and goes.
//!
//! The store writes through a link in the data directory, so it follows without a restart, and cannot create the series
//! below an empty mount point. A series that is missing is never created again; a new one takes its place. Two file
//! systems at one path therefore never have the same series, whose chains the store would mix up.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf, absolute},
};

use anyhow::{Context as _, ensure};
use cluster_config::data_dir::DataDir;
use host::files;
use parking_lot::Mutex;
use target::{
    exposure::{Policy, Verdict},
    series,
};

/// A call that the start has stopped waiting for may still be running.
static FOLLOWING: Mutex<()> = Mutex::new(());

#[derive(Clone)]
pub struct Destination {
    pub data_dir: DataDir,
    /// The backup directory, as an absolute path.
    pub dir: PathBuf,
    pub server: String,
    pub policy: Policy,
    /// The cluster's id, once the store has it.
    pub cluster: Option<String>,
}

impl Destination {
    /// Makes the link for a store that is about to start. It does not touch the backup directory.
    pub fn link(&self) -> anyhow::Result<()> {
        self.point_to(&self.dir.join(series::current(&self.data_dir, &self.server)?))
    }

    /// The series that the store writes to, which may be missing.
    pub fn series(&self) -> anyhow::Result<PathBuf> {
        let link = self.data_dir.backup_link();
        fs::read_link(&link).with_context(|| link.display().to_string())
    }

    /// Begins a series in the backup directory, unless that has the current one. It blocks while the disk hangs.
    pub fn follow(&self) -> anyhow::Result<()> {
        let _alone = FOLLOWING.lock();
        let record = self.data_dir.backup_mount();
        let mounted = self.mount_point();
        let recorded = files::read_if_exists(&record)?.map(PathBuf::from);
        if !self.is_in(&self.dir)? {
            if let Some(disk) = recorded.as_ref().filter(|disk| self.dir.starts_with(disk)) {
                ensure!(
                    mounted.is_some_and(|mounted| mounted.starts_with(disk)),
                    "{} is not mounted; if that disk is gone for good, `rm {}`",
                    disk.display(),
                    record.display()
                );
            }
            self.begin_in(&self.dir)?;
        }
        if let Some(mounted) = mounted.filter(|mounted| Some(*mounted) != recorded.as_deref()) {
            files::write(&record, &mounted.to_string_lossy(), 0o600)?;
        }
        Ok(())
    }

    /// Goes on in the data directory until [`Self::follow`] succeeds. Returns false if that is the backup directory.
    pub fn fall_back(&self) -> anyhow::Result<bool> {
        let spare = absolute(self.data_dir.backups())?;
        if spare != self.dir && !self.is_in(&spare)? {
            self.begin_in(&spare)?;
            tracing::warn!("backups go to {} until {} is back", spare.display(), self.dir.display());
        }
        Ok(spare != self.dir)
    }

    /// Begins another series beside `damaged`, if that is still the current one. What it has stays readable.
    pub fn replace(&self, damaged: &Path) -> anyhow::Result<()> {
        let _alone = FOLLOWING.lock();
        match damaged.parent() {
            Some(dir) if self.series()? == damaged && self.is_in(dir)? => self.begin_in(dir),
            _ => Ok(()),
        }
    }

    /// Fails if `dir` must not get the keys. It blocks.
    pub fn check(&self, dir: &Path) -> anyhow::Result<Verdict> {
        self.policy.check_directory(dir, self.cluster.as_deref())
    }

    fn is_in(&self, dir: &Path) -> anyhow::Result<bool> {
        let series = self.series()?;
        Ok(series.parent() == Some(dir) && series.try_exists().with_context(|| dir.display().to_string())?)
    }

    fn begin_in(&self, dir: &Path) -> anyhow::Result<()> {
        self.check(dir)?;
        let is_own = |name: &str| series::is_name(name) && series::is_named_after(name, &self.server);
        for former in series::entries(dir)?.iter().filter(|path| is_own(series::name(path))) {
            // This removes only the empty ones, which failed starts have left.
            let _ = fs::remove_dir(former);
        }
        let series = dir.join(series::new_name(&self.server));
        DirBuilder::new().recursive(true).mode(0o700).create(&series).with_context(|| dir.display().to_string())?;
        files::write(&self.data_dir.backup_series(), series::name(&series), 0o600)?;
        self.point_to(&series)
    }

    fn point_to(&self, series: &Path) -> anyhow::Result<()> {
        if self.series().is_ok_and(|current| current == series) {
            return Ok(());
        }
        let link = self.data_dir.backup_link();
        // A copy of the data directory that has followed links has a directory here.
        if !link.is_symlink() {
            host::tree::remove_tree(&link)?;
        }
        atomic_file::replace_link(&link, series).with_context(|| link.display().to_string())
    }

    /// Where the backup directory's file system is mounted, unless the data directory is below that too.
    fn mount_point(&self) -> Option<&Path> {
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let mut own = self.dir.ancestors().take_while(|path| !self.data_dir.path().starts_with(path));
        own.find(|path| device(path).zip(device(&path.join(".."))).is_some_and(|(own, above)| own != above))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that has written to its series. In these tests a rename stands in for a mount.
    fn started(root: &Path) -> (Destination, PathBuf) {
        let data_dir = DataDir::at(&root.join("data"));
        let policy = Policy::new(&target::testing::server_flags(""), &data_dir);
        let to = Destination { data_dir, dir: root.join("nas"), server: "a".into(), policy, cluster: None };
        to.link().unwrap();
        assert!(!to.dir.exists());
        to.follow().unwrap();
        fs::write(to.data_dir.backup_link().join("log"), "").unwrap();
        let series = to.series().unwrap();
        assert!(series.starts_with(&to.dir) && series.join("log").exists());
        (to, series)
    }

    #[test]
    fn a_start_before_the_mount_writes_nothing_there_and_continues_its_series() {
        let root = tempfile::tempdir().unwrap();
        let (to, series) = started(root.path());
        let disk = root.path().join("disk");
        fs::write(to.data_dir.backup_mount(), to.dir.to_str().unwrap()).unwrap();
        fs::rename(&to.dir, &disk).unwrap();
        to.link().unwrap();
        assert!(to.follow().unwrap_err().to_string().contains("is not mounted"));
        assert!(fs::create_dir_all(to.data_dir.backup_link()).is_err() && !to.dir.exists());
        fs::rename(&disk, &to.dir).unwrap();
        to.follow().unwrap();
        assert_eq!(to.series().unwrap(), series);
    }

    #[test]
    fn each_other_file_system_gets_a_new_series() {
        let root = tempfile::tempdir().unwrap();
        let (to, first) = started(root.path());
        fs::rename(&to.dir, root.path().join("hidden")).unwrap();
        to.follow().unwrap();
        assert!(!first.exists() && to.series().unwrap().is_dir());
        assert!(series::list(&to.dir).unwrap().is_empty(), "an empty directory is no damaged backup");
    }

    #[test]
    fn the_data_directory_stands_in_until_the_cure_is_run() {
        let root = tempfile::tempdir().unwrap();
        let (to, _) = started(root.path());
        fs::write(to.data_dir.backup_mount(), to.dir.to_str().unwrap()).unwrap();
        fs::remove_dir_all(&to.dir).unwrap();
        let [first, second] = [(); 2].map(|()| to.fall_back().and_then(|_| to.series()).unwrap());
        assert!(first == second && first.starts_with(to.data_dir.backups()));
        let error = to.follow().unwrap_err().to_string();
        fs::remove_file(error.split_once("`rm ").unwrap().1.trim_end_matches('`')).unwrap();
        to.follow().unwrap();
        assert!(to.series().unwrap().starts_with(&to.dir));
    }
}
