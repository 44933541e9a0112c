//! Opens and reads files below a directory without leaving it.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use super::at;

/// The kernel gives up on a path with `..` in it when anything on the machine is renamed or mounted at the same time.
const ATTEMPTS: usize = 64;
/// How many links the kernel follows in one path.
const MAX_LINKS: usize = 40;

/// An `O_PATH` descriptor of a directory whose path is trusted: links in it are followed.
pub fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).map_err(at(path))
}

/// An `O_PATH` descriptor of `path` below `directory`. Links are followed only while they stay below it.
pub fn open_beneath(directory: impl AsFd, path: &Path) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    for _ in 0..ATTEMPTS {
        match rustix::fs::openat2(&directory, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve) {
            Err(Errno::AGAIN) => {}
            Err(Errno::XDEV) => return Err(leads_out()),
            Err(Errno::NOSYS) => return open_step_by_step(directory, path),
            opened => return Ok(opened?),
        }
    }
    Err(Errno::AGAIN.into())
}

/// [`open_beneath`] for Linux before 5.6, which has no `openat2`. The kernel is given one name at a time and follows no
/// link, and `..` returns to a descriptor that is still open.
fn open_step_by_step(directory: impl AsFd, path: &Path) -> io::Result<OwnedFd> {
    let reversed = |path: &Path| path.iter().rev().map(OsStr::to_owned).collect::<Vec<OsString>>();
    let mut names = reversed(path);
    let mut links = 0;
    let mut current = directory.as_fd().try_clone_to_owned()?;
    let mut parents = Vec::new();
    while let Some(name) = names.pop() {
        match name.as_bytes() {
            b"/" => return Err(leads_out()),
            b"." => {}
            b".." => current = parents.pop().ok_or_else(leads_out)?,
            _ => {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = rustix::fs::openat(&current, &name, flags, Mode::empty())?;
                match FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) {
                    FileType::Symlink if links == MAX_LINKS => return Err(Errno::LOOP.into()),
                    FileType::Symlink => {
                        links += 1;
                        let target = rustix::fs::readlinkat(&file, "", Vec::new())?;
                        names.extend(reversed(Path::new(OsStr::from_bytes(target.as_bytes()))));
                    }
                    kind if kind != FileType::Directory && !names.is_empty() => return Err(Errno::NOTDIR.into()),
                    _ => parents.push(std::mem::replace(&mut current, file)),
                }
            }
        }
    }
    Ok(current)
}

fn leads_out() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "it leads out of the volume")
}

/// A path that names exactly the file of this descriptor, for system calls that take no `O_PATH` descriptor.
/// It is valid on the calling thread, which may have descriptors of its own.
pub fn proc_path(file: impl AsFd) -> PathBuf {
    format!("/proc/thread-self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// The first `limit` bytes of the regular file at `path` below `directory`. An error names only `path`, so that it can
/// be shown to the pod's owner.
pub fn read_file(directory: &Path, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let directory = open_directory(directory)?;
    let file = open_beneath(directory, path).and_then(open_regular);
    let mut bytes = Vec::new();
    file.and_then(|file| file.take(limit).read_to_end(&mut bytes)).map_err(at(path))?;
    Ok(bytes)
}

/// Reopens an `O_PATH` descriptor for reading. Only a regular file is opened: a FIFO would block, and a
/// device node made by a pod would be read with root's permissions.
pub fn open_regular(file: impl AsFd) -> io::Result<File> {
    if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::RegularFile {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    // Without NONBLOCK, a lease that the pod holds on the file would delay the call.
    let opened =
        rustix::fs::open(proc_path(&file), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    Ok(File::from(opened))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn every_path_resolves_step_by_step_as_the_kernel_resolves_it() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = temporary.path().join("volume");
        fs::create_dir_all(volume.join("d/d")).unwrap();
        let links =
            [("up", ".."), ("in", "d/d"), ("root", "/"), ("loop", "loop"), ("back", "../volume"), ("to", "./file")];
        for directory in [volume.clone(), volume.join("d")] {
            fs::write(directory.join("file"), "").unwrap();
            links.iter().for_each(|(name, target)| symlink(target, directory.join(name)).unwrap());
        }
        let names: Vec<&str> = links.iter().map(|(name, _)| *name).chain(["d", "file", "missing", ".."]).collect();
        let root = open_directory(&volume).unwrap();
        let outcome = |opened: io::Result<OwnedFd>| {
            opened.map(|file| rustix::fs::fstat(file).unwrap().st_ino).map_err(|error| error.to_string())
        };
        let mut paths = vec![PathBuf::from("."), PathBuf::from("/")];
        for _ in 0..3 {
            paths = paths.iter().flat_map(|path| names.iter().map(|name| path.join(name))).collect();
            for path in &paths {
                assert_eq!(outcome(open_step_by_step(&root, path)), outcome(open_beneath(&root, path)), "{path:?}");
            }
        }
    }

    #[test]
    fn only_regular_files_below_the_directory_are_read() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = temporary.path().join("volume");
        let outside = temporary.path().join("outside");
        fs::create_dir_all(volume.join("d")).unwrap();
        fs::write(&outside, "host").unwrap();
        fs::write(volume.join("d/file"), "content").unwrap();
        symlink("d/../d/file", volume.join("inner")).unwrap();
        symlink(&outside, volume.join("absolute")).unwrap();
        symlink("../outside", volume.join("relative")).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, volume.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();

        let read = |path: &str| read_file(&volume, Path::new(path), 4);
        assert_eq!(read("inner").unwrap(), b"cont");
        assert_eq!(read("missing").unwrap_err().kind(), io::ErrorKind::NotFound);
        for path in ["absolute", "relative", "../outside", outside.to_str().unwrap()] {
            assert_eq!(read(path).unwrap_err().to_string(), format!("{path}: it leads out of the volume"));
        }
        for path in ["fifo", "d"] {
            assert_eq!(read(path).unwrap_err().to_string(), format!("{path}: not a regular file"));
        }
    }
}
