//! Private temporary directories. Each is locked while in use, so that one left by a killed command can be removed.

use std::{
    fs::{self, DirBuilder, File},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;

const PREFIX: &str = "rudder-scratch-";

pub struct Scratch {
    path: PathBuf,
    /// The parent, if it was created for this directory.
    created: Option<PathBuf>,
    _lock: File,
}

impl Scratch {
    pub fn new(parent: &Path) -> anyhow::Result<Self> {
        remove_abandoned(parent);
        let created = (!parent.exists()).then(|| parent.to_owned());
        let path = parent.join(format!("{PREFIX}{:016x}", rand::random::<u64>()));
        let context = || path.display().to_string();
        DirBuilder::new().recursive(true).mode(0o700).create(&path).with_context(context)?;
        let lock = lock(&path).with_context(context)?;
        Ok(Self { path, created, _lock: lock })
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What stays is removed by the next command.
        let _ = fs::remove_dir_all(&self.path);
        let _ = self.created.as_ref().map(fs::remove_dir);
    }
}

pub fn is_scratch(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

pub fn remove_abandoned(parent: &Path) {
    for path in fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if is_scratch(&path) && lock(&path).is_some() {
            let _ = fs::remove_dir_all(path);
        }
    }
}

fn lock(path: &Path) -> Option<File> {
    File::open(path).ok().filter(|dir| dir.try_lock().is_ok())
}
