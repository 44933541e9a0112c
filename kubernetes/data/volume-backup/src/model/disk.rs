//! A machine's root of volumes in memory, on which the node's real code runs.

use std::{cell::RefCell, collections::BTreeMap, io, path::Path, sync::Arc};

use local_volume::{
    disk::{Disk, Files},
    held::{Held, Stamp, Stat},
};

pub const VOLUME: &str = "pvc-1";
/// One bit for each write.
pub type Data = u64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Directory {
    pub inode: u64,
    pub data: Data,
    /// Its modification time while it is empty.
    pub created: i64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Root {
    pub directories: BTreeMap<String, Directory>,
    pub record: Option<Arc<[u8]>>,
    /// A disk that is mounted on the volume's own directory.
    pub mounted: Option<Directory>,
    /// Nothing can be created, but directories can be renamed.
    pub is_full: bool,
    /// How many further changes take effect before the process dies.
    pub fuse: Option<u8>,
}

/// `inode` is for the one directory that a call may create.
struct Session<'a> {
    root: RefCell<&'a mut Root>,
    inode: u64,
}

impl Directory {
    pub fn new(inode: u64, data: Data) -> Self {
        Self { inode, data, created: (inode >> 1) as i64 }
    }
}

impl Root {
    pub fn get(&self, name: &str) -> Option<Directory> {
        self.mounted.filter(|_| name == VOLUME).or(self.directories.get(name).copied())
    }

    /// Also those that a mount hides.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Directory> {
        self.directories.values_mut().chain(&mut self.mounted)
    }

    pub fn with_disk<T>(
        &mut self,
        node: &str,
        inode: u64,
        work: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        work(&mut Disk::open(&Session { root: RefCell::new(self), inode }, VOLUME, node)?)
    }

    pub fn held(&self, node: &str) -> Vec<Held> {
        self.clone().with_disk(node, 0, |disk| Ok(disk.held())).unwrap()
    }

    pub(crate) fn data_of(&self, held: &Held) -> Option<Data> {
        let name = held.data.as_ref()?.path.strip_prefix("/v").ok()?.to_str()?;
        self.get(name).map(|directory| directory.data)
    }

    fn change(&mut self, needs_room: bool) -> io::Result<&mut Self> {
        if let Some(left) = &mut self.fuse {
            *left = left.checked_sub(1).ok_or_else(|| io::Error::other("the process has died"))?;
        }
        if needs_room && self.is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(self) }
    }
}

impl Files for Session<'_> {
    fn root(&self) -> &Path {
        Path::new("/v")
    }

    fn now(&self) -> u64 {
        1
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let root = self.root.borrow();
        let paths = root.directories.keys().map(|name| name.split_once('/').unwrap_or(("", name)));
        Ok(paths.filter(|(parent, _)| *parent == directory).map(|(_, name)| name.to_owned()).collect())
    }

    fn stat(&self, name: &str) -> io::Result<Option<Stat>> {
        let root = self.root.borrow();
        Ok(root.get(name).map(|found| Stat {
            stamp: Stamp { inode: found.inode, born: Some(1) },
            empty_since: (found.data == 0).then_some(found.created),
            is_mount_point: root.mounted == Some(found),
            ..Stat::default()
        }))
    }

    fn read(&self, _: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.root.borrow().record.as_deref().map(Vec::from))
    }

    fn write(&self, _: &str, content: &[u8]) -> io::Result<()> {
        self.root.borrow_mut().change(true)?.record = Some(content.into());
        Ok(())
    }

    fn remove_file(&self, _: &str) -> io::Result<()> {
        self.root.borrow_mut().change(false)?.record = None;
        Ok(())
    }

    fn create(&self, name: &str) -> io::Result<()> {
        self.root.borrow_mut().change(true)?.directories.insert(name.into(), Directory::new(self.inode, 0));
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut root = self.root.borrow_mut();
        let root = root.change(false)?;
        if root.mounted.is_some() && [from, to].contains(&VOLUME) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let directory = root.directories.remove(from).ok_or(io::ErrorKind::NotFound)?;
        assert_eq!(root.directories.insert(to.into(), directory), None, "{to} is overwritten");
        Ok(())
    }
}
