//! The project's one routine for removing directory trees.

use std::{
    ffi::OsStr,
    io,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use rustix::{fs::AtFlags, io::Errno};

use super::{Kind, at, mount_id, open_child, open_directory, walk};

/// Removes a file, a link, or a directory with all that is in it. A path that does not exist is no error.
///
/// Links are followed only on the way to the parent of `path`. A mount point, `path` itself included, stays with its
/// contents: the rest is removed, and the error has the kind [`io::ErrorKind::ResourceBusy`] and names it.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(at(path)(io::Error::new(io::ErrorKind::InvalidInput, "not a path that can be removed")));
    };
    let remove = || {
        let parent = open_directory(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
        let kind = match open_child(&parent, name) {
            Ok(root) if mount_id(&root).map_err(at(path))? != mount_id(&parent).map_err(at(path))? => Kind::Mount,
            Ok(root) => walk(root, path, unlink).map(|()| Kind::Directory)?,
            Err(Errno::NOTDIR | Errno::LOOP) => Kind::Other,
            Err(error) => return Err(at(path)(error)),
        };
        unlink(parent.as_fd(), name, kind).map_err(at(path))
    };
    unless_missing(remove())
}

/// Removes all that is in a directory, as [`remove_tree`] does. The directory stays, and may be a link or a mount
/// point.
pub fn empty_directory(path: &Path) -> io::Result<()> {
    unless_missing(open_directory(path).and_then(|root| walk(root, path, unlink)))
}

fn unlink(parent: BorrowedFd, name: &OsStr, kind: Kind) -> io::Result<()> {
    let unlinked = match kind {
        Kind::Directory => rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR),
        Kind::Other => rustix::fs::unlinkat(parent, name, AtFlags::empty()),
        Kind::Mount => Err(Errno::BUSY),
    };
    match unlinked {
        Err(Errno::BUSY) => Err(io::Error::new(io::ErrorKind::ResourceBusy, "not removed: it is a mount point")),
        other => Ok(other?),
    }
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

// Mounts need root: tests/volumes has those cases.
#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use rustix::fs::Mode;

    use super::*;

    #[test]
    fn links_are_removed_and_not_followed() {
        let temporary = tempfile::tempdir().unwrap();
        let path = |name: &str| temporary.path().join(name);
        fs::create_dir_all(path("kept/d")).unwrap();
        fs::create_dir_all(path("tree/a/b")).unwrap();
        for file in ["kept/d/file", "tree/a/b/file", "file"] {
            fs::write(path(file), "x").unwrap();
        }
        for link in ["tree/a/link", "link", "slash"] {
            symlink(path("kept"), path(link)).unwrap();
        }
        for name in ["tree", "link", "slash/", "file", "missing", "missing/below"] {
            remove_tree(&path(name)).unwrap();
        }
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 1);
        assert_eq!(remove_tree(&path("kept/d/..")).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert!(path("kept/d/file").exists());

        symlink(path("kept"), path("link")).unwrap();
        empty_directory(&path("link")).unwrap();
        empty_directory(&path("missing")).unwrap();
        assert_eq!(fs::read_dir(path("link")).unwrap().count(), 0);
    }

    #[test]
    fn depth_costs_neither_stack_nor_descriptors() {
        let temporary = tempfile::tempdir().unwrap();
        let mut directory = open_directory(temporary.path()).unwrap();
        for _ in 0..5000 {
            rustix::fs::mkdirat(&directory, "d", Mode::RWXU).unwrap();
            directory = open_child(&directory, OsStr::new("d")).unwrap();
        }
        drop(directory);
        let top = temporary.path().join("d");
        let small = std::thread::Builder::new().stack_size(128 << 10);
        small.spawn(move || remove_tree(&top)).unwrap().join().unwrap().unwrap();
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
    }
}
