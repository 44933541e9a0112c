//! A folder of files that changes at once: `..data` leads to a folder that is never written again, and each name to a place
//! below `..data`. The layout is the stock one, so programs that watch `..data` go on working.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::Path,
};

use time::{OffsetDateTime, macros::format_description};

const DATA: &str = "..data";
const NEXT: &str = "..data_tmp";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    /// Root if nobody is named.
    pub owner: Option<u32>,
}

/// Files by their path in the volume.
pub type Files = BTreeMap<String, File>;

/// Makes the folder hold just these files. `group` may read them all. Nothing is touched if they are there already.
pub fn write(folder: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    let old = fs::read_link(folder.join(DATA)).ok();
    if let Some(old) = &old
        && holds(&folder.join(old), files)
    {
        return Ok(());
    }
    let now = OffsetDateTime::now_utc();
    let stamp = format_description!("..[year]_[month]_[day]_[hour]_[minute]_[second].[subsecond digits:9]");
    let name = now.format(&stamp).map_err(io::Error::other)?;
    let next = folder.join(&name);
    create_folder(&next, group)?;
    for (path, file) in files {
        let path = next.join(path);
        if let Some(parent) = path.parent()
            && !parent.exists()
        {
            create_folders(&next, parent, group)?;
        }
        fs::write(&path, &file.data)?;
        chown(&path, file.owner, group)?;
        let for_group = if group.is_some() { 0o440 } else { 0 };
        fs::set_permissions(&path, fs::Permissions::from_mode(file.mode | for_group))?;
    }
    let _ = fs::remove_file(folder.join(NEXT));
    symlink(&name, folder.join(NEXT))?;
    fs::rename(folder.join(NEXT), folder.join(DATA))?;

    let tops: BTreeSet<&str> = files.keys().filter_map(|path| path.split('/').next()).collect();
    for top in &tops {
        let link = folder.join(top);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA).join(top), &link)?;
        }
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !tops.contains(name.as_ref()) {
            fs::remove_file(entry.path())?;
        }
    }
    if let Some(old) = old {
        crate::remove_tree(&folder.join(old))?;
    }
    Ok(())
}

fn create_folder(path: &Path, group: Option<u32>) -> io::Result<()> {
    fs::create_dir(path)?;
    chown(path, None, group)?;
    let mode = if group.is_some() { 0o2775 } else { 0o755 };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn create_folders(root: &Path, path: &Path, group: Option<u32>) -> io::Result<()> {
    let below = path.strip_prefix(root).map_err(io::Error::other)?;
    let mut path = root.to_owned();
    for part in below {
        path.push(part);
        if !path.exists() {
            create_folder(&path, group)?;
        }
    }
    Ok(())
}

/// Whether the folder has just these files with this content.
fn holds(folder: &Path, files: &Files) -> bool {
    let same = |(path, file): (&String, &File)| fs::read(folder.join(path)).is_ok_and(|data| data == file.data);
    files.iter().all(same) && count(folder).is_ok_and(|found| found == files.len())
}

fn count(folder: &Path) -> io::Result<usize> {
    let mut found = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        found += if entry.file_type()?.is_dir() { count(&entry.path())? } else { 1 };
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_change_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let file = |text: &str| File { data: text.into(), mode: 0o640, owner: None };
        let read = |name: &str| fs::read_to_string(folder.join(name));
        write(folder, &Files::from([("a".into(), file("1")), ("d/b".into(), file("2"))]), None).unwrap();
        assert_eq!((read("a").unwrap(), read("d/b").unwrap()), ("1".into(), "2".into()));
        assert_eq!(fs::read_link(folder.join("d")).unwrap(), Path::new("..data/d"));
        assert_eq!(fs::metadata(folder.join("a")).unwrap().permissions().mode() & 0o777, 0o640);

        let first = fs::read_link(folder.join(DATA)).unwrap();
        write(folder, &Files::from([("a".into(), file("1")), ("d/b".into(), file("2"))]), None).unwrap();
        assert_eq!(fs::read_link(folder.join(DATA)).unwrap(), first);

        write(folder, &Files::from([("a".into(), file("3"))]), None).unwrap();
        assert_eq!(read("a").unwrap(), "3");
        assert!(fs::symlink_metadata(folder.join("d")).is_err());
        assert!(!folder.join(first).exists());
    }
}
