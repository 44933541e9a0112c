//! Tests whether file permissions protect what is written to a directory.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

/// `SMB_SUPER_MAGIC`, `CIFS_SUPER_MAGIC` and `SMB2_SUPER_MAGIC`. An SMB server decides by its own rules who may read,
/// whatever modes the mount options make the client show.
const SMB: [u32; 3] = [0x517b, 0xff53_4d42, 0xfe53_4d42];

/// A missing `dir` is judged by the directory in which it would be created. It blocks.
pub fn take_effect(dir: &Path, data_dir: &Path) -> io::Result<bool> {
    #[cfg(any(test, feature = "testing"))]
    if crate::testing::is_share(dir) {
        return Ok(false);
    }
    let dir = nearest_existing(dir)?;
    // The keys themselves are on that file system.
    if dir.metadata()?.dev() == nearest_existing(data_dir)?.metadata()?.dev() {
        return Ok(true);
    }
    // The field's type differs between platforms, and the numbers have 32 bits.
    let kind = rustix::fs::statfs(dir)?.f_type as u32;
    Ok(!SMB.contains(&kind) && keeps_modes(dir)?)
}

fn nearest_existing(path: &Path) -> io::Result<&Path> {
    for ancestor in path.ancestors() {
        if ancestor.try_exists()? {
            return Ok(ancestor);
        }
    }
    Ok(Path::new("."))
}

/// FAT, exFAT and many FUSE file systems show one mode for all files, which may well be 600. So the test changes it.
pub(super) fn keeps_modes(dir: &Path) -> io::Result<bool> {
    let path = dir.join(format!(".rudder-permissions-{:x}", rand::random::<u64>()));
    File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    let has_mode = |mode| Ok(path.metadata()?.mode() & 0o777 == mode);
    let follows_chmod = || match fs::set_permissions(&path, Permissions::from_mode(0o640)) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) => Ok(false),
        changed => changed.and_then(|()| has_mode(0o640)),
    };
    let keeps_modes = has_mode(0o600).and_then(|is_private| Ok(is_private && follows_chmod()?));
    fs::remove_file(&path)?;
    keeps_modes
}
