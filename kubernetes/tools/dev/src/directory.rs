//! The cluster's temporary directory. It is removed at the end, by a second process if this one is killed, and by the
//! user's next cluster if both are.

use std::{
    env,
    fs::{self, DirBuilder, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{
            fs::{DirBuilderExt as _, MetadataExt as _},
            process::CommandExt as _,
        },
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
};

use anyhow::{Context as _, ensure};

/// The name under which the program runs [`clean_up`].
pub const CLEANER: &str = "rudder-dev-cleaner";
const PREFIX: &str = "rudder-dev-";
/// This file is created after the directory is locked. Without it, an unlocked directory may be one that is just new.
const MARKER: &str = "was-locked";

pub(crate) struct Directory {
    path: PathBuf,
    lock: File,
    cleaner: Option<Child>,
}

impl Directory {
    pub(crate) fn create() -> anyhow::Result<Self> {
        let parent = checked_parent(&env::temp_dir())?;
        let path = parent.join(format!("{PREFIX}{:016x}", rand::random::<u64>()));
        let context = || format!("cannot create a directory in {} (TMPDIR selects another place)", parent.display());
        DirBuilder::new().mode(0o700).create(&path).with_context(context)?;
        let lock = File::open(&path).with_context(context)?;
        let mut directory = Self { path, lock, cleaner: None };
        directory.lock.lock().with_context(context)?;
        File::create(directory.path.join(MARKER)).with_context(context)?;
        let mut cleaner = Command::new("/proc/self/exe");
        // In a process group of its own, it survives a signal to this one.
        cleaner.arg0(CLEANER).arg(&directory.path).process_group(0);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        directory.cleaner = Some(cleaner.spawn().context(CLEANER)?);
        remove_abandoned(&parent, directory.lock.metadata()?.uid());
        Ok(directory)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// A new path in the directory that other users cannot guess, for files that variables name. A shell keeps its
    /// `KUBECONFIG` after the cluster's end, when anyone can create a directory of the same name.
    pub(crate) fn secret_path(&self) -> PathBuf {
        self.path.join(format!("{:016x}", rand::random::<u64>()))
    }

    /// The path of a Unix socket in the directory, for this process. It fits into 108 bytes however long `TMPDIR` is.
    pub(crate) fn socket(&self, name: &str) -> String {
        format!("/proc/self/fd/{}/{name}", self.lock.as_raw_fd())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Some(cleaner) = &mut self.cleaner {
            // `wait` closes the pipe. If the cleaner was killed, the removal below does its work.
            let _ = cleaner.wait();
        }
        if let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("rudder: cannot remove {}: {error}", self.path.display());
        }
    }
}

/// The absolute path for a value of `TMPDIR`. An empty one counts as unset, as for `mktemp`.
fn checked_parent(temporary: &Path) -> anyhow::Result<PathBuf> {
    let temporary = if temporary.as_os_str().is_empty() { Path::new("/tmp") } else { temporary };
    let parent = std::path::absolute(temporary).context("TMPDIR")?;
    let text = parent.to_str().context("TMPDIR is not UTF-8")?;
    ensure!(!text.contains(':'), "TMPDIR has a colon, which separates files in KUBECONFIG: {text}");
    Ok(parent)
}

/// Waits for the end of standard input, which comes when the cluster's process exits, and removes its directory.
pub fn clean_up(path: &Path) -> ExitCode {
    let has_ended = io::copy(&mut io::stdin(), &mut io::sink()).is_ok();
    if has_ended && is_cluster(path) && fs::remove_dir_all(path).is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn is_cluster(path: &Path) -> bool {
    has_prefix(path) && path.join(MARKER).exists()
}

fn has_prefix(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

fn remove_abandoned(parent: &Path, owner: u32) {
    for path in fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path()) {
        // The owner is checked before the marker, because another user's link may lead into a mount that hangs.
        if has_prefix(&path)
            && path.symlink_metadata().is_ok_and(|found| found.is_dir() && found.uid() == owner)
            && is_cluster(&path)
            && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            // Another cluster that starts may be removing it too.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_tmpdir_is_unset_and_one_with_a_colon_is_refused() {
        assert_eq!(checked_parent(Path::new("")).unwrap(), Path::new("/tmp"));
        assert_eq!(checked_parent(Path::new("/a b,c=d")).unwrap(), Path::new("/a b,c=d"));
        assert!(checked_parent(Path::new("/a:b")).unwrap_err().to_string().contains("colon"));
    }
}
