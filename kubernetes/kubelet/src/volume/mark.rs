//! The extended attribute that tells the directory of a local-path volume from another provisioner's, which may have
//! the same kind of name on the same disk. Its value is the volume's name, so a copy under another name is not marked.

use std::{io, os::unix::ffi::OsStrExt as _, path::Path};

use rustix::{
    fs::{XattrFlags, lgetxattr, lsetxattr},
    io::Errno,
};
use tracing::debug;

use crate::tree::at;

/// Root in a user namespace cannot write the namespace `trusted`.
const ATTRIBUTE: &str = "user.rudder.volume";
const NAME_BYTES_MAX: usize = 255;

/// Marks a directory as that of a local-path volume. A file system that refuses the mark is no error. It blocks.
pub fn mark_volume(directory: &Path) {
    if is_marked_volume(directory).unwrap_or(false) {
        return;
    }
    let name = directory.file_name().unwrap_or_default();
    if let Err(error) = lsetxattr(directory, ATTRIBUTE, name.as_bytes(), XattrFlags::empty()) {
        debug!(%error, directory = %directory.display(), "cannot mark the directory of a volume");
    }
}

/// Whether [`mark_volume`] has marked this directory. It blocks.
pub fn is_marked_volume(directory: &Path) -> io::Result<bool> {
    let mut value = [0; NAME_BYTES_MAX];
    match lgetxattr(directory, ATTRIBUTE, &mut value[..]) {
        Ok(length) => Ok(directory.file_name().is_some_and(|name| *name.as_bytes() == value[..length])),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::RANGE) => Ok(false),
        Err(error) => Err(at(directory)(error)),
    }
}
