//! Updates a directory of files atomically. The link `..data` points to a timestamped directory that is never written
//! again, and each visible name links to a path below `..data`. The layout is that of upstream's AtomicWriter, so
//! programs that watch `..data` work.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, Permissions},
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{PermissionsExt, fchown, symlink},
    },
    path::{Component, Path, PathBuf},
};

use host::tree::{Kind, open_child, open_directory, proc_path, read_file, remove_tree, walk};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use time::{OffsetDateTime, macros::format_description};

use super::ownership::set_access;

const DATA: &str = "..data";
const NEXT: &str = "..data_tmp";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    /// The file belongs to root if this is `None`.
    pub owner: Option<u32>,
}

/// Payload by their path in the volume.
pub type Payload = BTreeMap<String, File>;

/// Makes the directory hold exactly these files, all readable by `group`. An unchanged payload is not rewritten.
///
/// Anyone who reaches the directory may write to it, so no link that is found there is followed.
pub fn write(directory: &Path, files: &Payload, group: Option<u32>) -> io::Result<()> {
    let files =
        files.iter().map(|(path, file)| Ok((clean_path(path)?, file))).collect::<io::Result<BTreeMap<_, _>>>()?;
    let current =
        fs::read_link(directory.join(DATA)).ok().and_then(|target| target.into_os_string().into_string().ok());
    let version = match current.filter(|name| is_version(name) && is_up_to_date(directory, name, &files)) {
        Some(version) => version,
        None => {
            let version = write_version(directory, &files, group)?;
            remove_tree(&directory.join(NEXT))?;
            symlink(&version, directory.join(NEXT))?;
            fs::rename(directory.join(NEXT), directory.join(DATA))?;
            version
        }
    };

    let tops: BTreeSet<&OsStr> = files.keys().filter_map(|path| path.iter().next()).collect();
    for top in &tops {
        match symlink(Path::new(DATA).join(top), directory.join(top)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
    }
    // Only the writer's own entries are removed: there are also mount points here for volumes inside this one.
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let path = directory.join(&name);
        let old_version = name.to_str().is_some_and(|name| is_version(name) && name != version);
        let is_link = || fs::read_link(&path).is_ok_and(|target| target == Path::new(DATA).join(&name));
        if old_version || (!tops.contains(name.as_os_str()) && is_link()) {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

/// Whether the directory has a payload, however old.
pub(super) fn is_written(directory: &Path) -> bool {
    fs::read_link(directory.join(DATA)).is_ok()
}

/// Returns the path without `.` and repeated slashes. It must stay inside the volume and avoid the writer's own names.
pub(super) fn clean_path(path: &str) -> io::Result<PathBuf> {
    let clean: PathBuf = Path::new(path).components().filter(|part| *part != Component::CurDir).collect();
    let plain = clean.components().all(|part| matches!(part, Component::Normal(_)));
    if plain && clean.to_str().is_some_and(|clean| !clean.is_empty() && !clean.starts_with("..")) {
        return Ok(clean);
    }
    let message = format!("invalid path {path:?}: it must be relative, and neither contain nor start with '..'");
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// Whether this is the name of a directory that [`write_version`] made.
fn is_version(name: &str) -> bool {
    let in_stamp = |byte: u8| byte.is_ascii_digit() || b"_.".contains(&byte);
    name.strip_prefix("..").is_some_and(|stamp| !stamp.is_empty() && stamp.bytes().all(in_stamp))
}

/// Writes the files to a new directory and returns its name.
fn write_version(directory: &Path, files: &BTreeMap<PathBuf, &File>, group: Option<u32>) -> io::Result<String> {
    let stamp = format_description!("..[year]_[month]_[day]_[hour]_[minute]_[second].[subsecond digits:9]");
    let name = OffsetDateTime::now_utc().format(&stamp).map_err(io::Error::other)?;
    let write = || {
        let version = create_directory(open_directory(directory)?, name.as_ref(), group)?;
        for (path, file) in files {
            let mut parent = version.try_clone()?;
            for part in path.parent().into_iter().flatten() {
                parent = create_directory(&parent, part, group)?;
            }
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let created = rustix::fs::openat(&parent, path.file_name().unwrap_or_default(), flags, Mode::RUSR)?;
            let mut created = fs::File::from(created);
            created.write_all(&file.data)?;
            fchown(&created, file.owner, group)?;
            let for_group = if group.is_some() { 0o440 } else { 0 };
            created.set_permissions(Permissions::from_mode(file.mode | for_group))?;
        }
        io::Result::Ok(())
    };
    // Each failed attempt would otherwise leave another copy.
    write().inspect_err(|_| drop(remove_tree(&directory.join(&name))))?;
    Ok(name)
}

pub(super) fn create_directory(parent: impl AsFd, name: &OsStr, group: Option<u32>) -> io::Result<OwnedFd> {
    match rustix::fs::mkdirat(&parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let directory = open_child(parent, name)?;
    set_access(&proc_path(&directory), group, if group.is_some() { 0o2775 } else { 0o755 })?;
    Ok(directory)
}

/// Whether this version has exactly these files with this content.
fn is_up_to_date(directory: &Path, version: &str, files: &BTreeMap<PathBuf, &File>) -> bool {
    let Ok(version) = open_directory(directory).and_then(|directory| Ok(open_child(directory, version.as_ref())?))
    else {
        return false;
    };
    let same = |(path, file): (&PathBuf, &&File)| {
        read_file(&proc_path(&version), path, file.data.len() as u64 + 1).is_ok_and(|data| data == file.data)
    };
    let mut count = 0;
    let counting = |_: std::os::fd::BorrowedFd, _: &OsStr, kind| {
        count += usize::from(kind == Kind::Other);
        Ok(())
    };
    files.iter().all(same) && walk(version, directory, counting).is_ok() && count == files.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_change_atomically() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let file = |text: &str| File { data: text.into(), mode: 0o640, owner: None };
        let read = |name: &str| fs::read_to_string(directory.join(name));
        write(directory, &Payload::from([("a".into(), file("1")), ("d/b".into(), file("2"))]), None).unwrap();
        assert_eq!((read("a").unwrap(), read("d/b").unwrap()), ("1".into(), "2".into()));
        assert_eq!(fs::read_link(directory.join("d")).unwrap(), Path::new("..data/d"));
        assert_eq!(fs::metadata(directory.join("a")).unwrap().permissions().mode() & 0o777, 0o640);

        let first = fs::read_link(directory.join(DATA)).unwrap();
        write(directory, &Payload::from([("a".into(), file("1")), ("d/b".into(), file("2"))]), None).unwrap();
        assert_eq!(fs::read_link(directory.join(DATA)).unwrap(), first);

        write(directory, &Payload::from([("a".into(), file("3"))]), None).unwrap();
        assert_eq!(read("a").unwrap(), "3");
        assert!(fs::symlink_metadata(directory.join("d")).is_err());
        assert!(!directory.join(first).exists());
    }

    fn one_file(path: &str, text: &str) -> Payload {
        Payload::from([(path.into(), File { data: text.into(), mode: 0o644, owner: None })])
    }

    #[test]
    fn a_planted_link_is_not_followed() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = temporary.path().join("volume");
        let outside = temporary.path().join("outside");
        fs::create_dir(&volume).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("a"), "1").unwrap();
        for target in [outside.to_str().unwrap(), "../outside", "..", "..2020_01", "..2020_01/"] {
            symlink(&outside, volume.join("..2020_01")).unwrap();
            remove_tree(&volume.join(DATA)).unwrap();
            symlink(target, volume.join(DATA)).unwrap();
            write(&volume, &one_file("a", "1"), None).unwrap();
            assert!(fs::canonicalize(volume.join("a")).unwrap().starts_with(fs::canonicalize(&volume).unwrap()));
            assert_eq!(fs::read_to_string(outside.join("a")).unwrap(), "1", "{target}");
        }
    }

    #[test]
    fn paths_stay_inside_the_volume() {
        let volume = tempfile::tempdir().unwrap();
        for path in ["", ".", "/a", "../a", "a/../../b", "..data/a", "./..data"] {
            assert_eq!(
                write(volume.path(), &one_file(path, "1"), None).unwrap_err().kind(),
                io::ErrorKind::InvalidInput
            );
        }
        write(volume.path(), &one_file("./a//b", "1"), None).unwrap();
        assert_eq!(fs::read_to_string(volume.path().join("a/b")).unwrap(), "1");
    }

    #[test]
    fn mount_points_stay_and_an_interrupted_update_is_completed() {
        let volume = tempfile::tempdir().unwrap();
        let path = |name: &str| volume.path().join(name);
        write(volume.path(), &one_file("a", "1"), None).unwrap();
        fs::create_dir(path("directory")).unwrap();
        fs::write(path("file"), "").unwrap();
        write(volume.path(), &one_file("a", "2"), None).unwrap();
        assert!(path("directory").exists() && path("file").exists());

        fs::remove_file(path("a")).unwrap();
        fs::create_dir(path("..2020_01_01_00_00_00.1")).unwrap();
        write(volume.path(), &one_file("a", "2"), None).unwrap();
        assert_eq!(fs::read_to_string(path("a")).unwrap(), "2");
        assert!(!path("..2020_01_01_00_00_00.1").exists());
    }
}
