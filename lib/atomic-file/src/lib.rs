//! Atomic and durable file replacement. After a crash or a power failure the file has its old content or all of the new.
//!
//! The content is written to `.NAME.new` beside the file, which is synced and renamed; then the directory is synced.
//! A failure removes the temporary file. A crash can leave it, and the next replacement removes it. Because that name
//! is fixed, a file must have one writer at a time. All functions block.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{OpenOptionsExt as _, fchown},
    },
    path::{Path, PathBuf},
};

/// The mode of [`File::create`]: the umask alone decides who has access.
pub const DEFAULT_MODE: u32 = 0o666;

/// Linux's longest file name, in bytes.
const NAME_MAX: usize = 255;

/// Replaces or creates the file in an existing directory. A link at `path` is replaced, not followed. The file has
/// `mode`, less the umask, before it has any content.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_with(path, mode, |file| file.write_all(content.as_ref()))
}

/// Like [`replace`], and the file belongs to this user and group before it has any content.
pub fn replace_owned(path: &Path, content: impl AsRef<[u8]>, mode: u32, uid: u32, gid: u32) -> io::Result<()> {
    replace_with(path, mode, |file| {
        fchown(&*file, Some(uid), Some(gid))?;
        file.write_all(content.as_ref())
    })
}

/// Like [`replace`], with the content that `write` puts into the file.
pub fn replace_with(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    install(path, &temporary_path(path), |temporary| create(temporary, mode, write))
}

/// Like [`replace`], for formats that prescribe the name of an unfinished file. `temporary` is beside `path`.
pub fn replace_through(path: &Path, temporary: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    install(path, temporary, |temporary| create(temporary, mode, |file| file.write_all(content.as_ref())))
}

/// Replaces or creates a symbolic link at `path`.
pub fn replace_link(path: &Path, target: &Path) -> io::Result<()> {
    install(path, &temporary_path(path), |temporary| std::os::unix::fs::symlink(target, temporary))
}

/// Where the new content of `path` is written. Code that empties a directory file by file removes this one too.
pub fn temporary_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let name = &name[..name.len().min(NAME_MAX - "..new".len())];
    path.with_file_name(OsStr::from_bytes(&[b".", name, b".new"].concat()))
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(parent(path))
}

/// Makes the creation, renaming and removal of the directory's entries durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The directory that holds `path`. Unlike [`Path::parent`], it is `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn create(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    write(&mut file)?;
    file.sync_all()
}

fn install(path: &Path, temporary: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    // A leftover is never reused: it may have another mode, or be a link. If it cannot be removed, `create` fails.
    let _ = fs::remove_file(temporary);
    if let Err(error) = create(temporary).and_then(|()| fs::rename(temporary, path)) {
        let _ = fs::remove_file(temporary);
        return Err(error);
    }
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_old_content_stays_until_the_new_is_complete_and_the_new_is_private_from_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ca.key");
        replace(&path, "old", 0o644).unwrap();
        replace_with(&path, 0o600, |file| {
            assert_eq!(file.metadata()?.mode() & 0o777, 0o600);
            file.write_all(b"new")?;
            assert_eq!(fs::read_to_string(&path)?, "old");
            Ok(())
        })
        .unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(names(directory.path()), ["ca.key"]);
    }

    #[test]
    fn a_failure_changes_nothing_and_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let [file, occupied] = ["file", "occupied"].map(|name| directory.path().join(name));
        replace(&file, "old", 0o600).unwrap();
        let full = replace_with(&file, 0o600, |file| file.write_all(b"ne").and(Err(io::ErrorKind::StorageFull.into())));
        assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
        fs::create_dir(&occupied).unwrap();
        assert_eq!(replace(&occupied, "new", 0o600).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
        assert_eq!(names(directory.path()), ["file", "occupied"]);
    }

    #[test]
    fn links_and_leftovers_are_replaced_and_other_files_stay() {
        let directory = tempfile::tempdir().unwrap();
        let [path, draft] = ["hosts.toml", "hosts.toml.new"].map(|name| directory.path().join(name));
        fs::write(&draft, "draft").unwrap();
        replace_link(&path, Path::new("missing")).unwrap();
        replace_link(&path, &draft).unwrap();
        assert_eq!(fs::read_link(&path).unwrap(), draft);
        symlink(&draft, temporary_path(&path)).unwrap();
        replace(&path, "new", 0o600).unwrap();
        assert_eq!([&path, &draft].map(|path| fs::read_to_string(path).unwrap()), ["new", "draft"]);
        assert_eq!(names(directory.path()), ["hosts.toml", "hosts.toml.new"]);
    }

    #[test]
    fn a_leftover_under_a_given_temporary_name_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("chain.json");
        let temporary = directory.path().join("chain.json.partial");
        fs::write(&temporary, "a longer leftover").unwrap();
        replace_through(&path, &temporary, "new", DEFAULT_MODE).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(names(directory.path()), ["chain.json"]);
    }

    #[test]
    fn the_longest_name_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let name = "n".repeat(NAME_MAX);
        replace(&directory.path().join(&name), "new", 0o600).unwrap();
        assert_eq!(names(directory.path()), [name]);
    }

    #[test]
    fn the_file_has_the_given_owner_or_is_not_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin.conf");
        // Only root may give a file away.
        match replace_owned(&path, "new", 0o600, 4321, 8765) {
            Ok(()) => assert_eq!(fs::metadata(&path).map(|file| (file.uid(), file.gid())).unwrap(), (4321, 8765)),
            Err(error) => assert!(names(directory.path()).is_empty(), "{error}"),
        }
    }
}
