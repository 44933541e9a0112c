//! Keeps a directory that a restore replaces, as `pvc-UID.before-restore-TIME` beside the volume. It may have writes that
//! no backup has, so it does not go to the trash, which age and disk pressure empty. Only the user removes it.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tracing::warn;

use super::{directories, origin};
use crate::tree::at;

/// Stands between the volume's name and the time.
const INFIX: &str = ".before-restore-";

/// Renames a volume's directory. It blocks.
pub fn put(directory: &Path) -> io::Result<()> {
    let time = schema::time::format(schema::time::now()).replace(['-', ':'], "");
    let mut aside = PathBuf::from(format!("{}{INFIX}{time}", directory.display()));
    // Two restores may end in the same second.
    while aside.symlink_metadata().is_ok() {
        aside.as_mut_os_string().push("+");
    }
    fs::rename(directory, &aside).map_err(at(directory))?;
    origin::remove_mark(&aside);
    warn!(path = %aside.display(), "set aside a volume's former directory; it stays until you remove it");
    Ok(())
}

/// The name of the volume whose directory [`put`] has given this file name.
pub fn volume_of(file_name: &str) -> Option<&str> {
    Some(file_name.split_once(INFIX)?.0).filter(|volume| volume.starts_with("pvc-"))
}

/// The paths of a volume's directories that are set aside, oldest first. It blocks.
pub fn list(root: &Path, volume: &str) -> io::Result<Vec<PathBuf>> {
    let mut names = directories::names(root)?;
    names.retain(|name| volume_of(name) == Some(volume));
    names.sort();
    Ok(names.iter().map(|name| root.join(name)).collect())
}
