//! Converts between a file's attributes and restic's node. Owners are numbers only: a container's users have no names
//! on the host.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::Path,
};

use parking_lot::Mutex;
use rustic_core::{
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, Stat, Timespec, Timestamps, XattrFlags},
    io::Errno,
};

use super::files::proc_path;

/// The setuid, setgid and sticky bits, and theirs in Go's `FileMode`, which restic stores.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// Linux's limit for a value, and for the list of names.
pub const XATTR_BYTES_MAX: usize = 64 << 10;
/// How many names [`unsupported_xattrs`] keeps.
const UNSUPPORTED_MAX: usize = 16;

static UNSUPPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Describes the file behind a handle. `buffer` has [`XATTR_BYTES_MAX`] bytes.
pub fn read(handle: impl AsFd, name: &OsStr, stat: &Stat, buffer: &mut [u8]) -> io::Result<Node> {
    let node_type = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => NodeType::File,
        FileType::Directory => NodeType::Dir,
        FileType::Symlink => {
            let target = rustix::fs::readlinkat(&handle, "", Vec::new())?;
            NodeType::from_link(Path::new(OsStr::from_bytes(target.as_bytes())))
        }
        FileType::BlockDevice => NodeType::Dev { device: stat.st_rdev },
        FileType::CharacterDevice => NodeType::Chardev { device: stat.st_rdev },
        FileType::Fifo => NodeType::Fifo,
        FileType::Socket => NodeType::Socket,
        FileType::Unknown => return Err(io::Error::other("its type is unknown")),
    };
    let mut meta = of_stat(stat);
    read_xattrs(&proc_path(handle), buffer, &mut meta)?;
    Ok(Node::new_node(name, node_type, meta))
}

/// All of a node's metadata but the extended attributes.
pub fn of_stat(stat: &Stat) -> Metadata {
    let file_type = FileType::from_raw_mode(stat.st_mode);
    let type_bits: u32 = match file_type {
        FileType::RegularFile | FileType::Unknown => 0,
        FileType::Directory => 1 << 31,
        FileType::Symlink => 1 << 27,
        FileType::BlockDevice => 1 << 26,
        FileType::CharacterDevice => 1 << 26 | 1 << 21,
        FileType::Fifo => 1 << 25,
        FileType::Socket => 1 << 24,
    };
    let special_bits: u32 = SPECIAL_BITS.iter().filter(|bits| stat.st_mode & bits.0 != 0).map(|bits| bits.1).sum();
    let is_linked = !file_type.is_dir() && stat.st_nlink > 1;
    let mtime = Some(timestamp(stat.st_mtime, stat.st_mtime_nsec as i32));
    Metadata {
        mode: Some(type_bits | special_bits | stat.st_mode & 0o777),
        mtime,
        // The real time of access would make a tree differ whenever a file is read.
        atime: mtime,
        ctime: Some(timestamp(stat.st_ctime, stat.st_ctime_nsec as i32)),
        uid: Some(stat.st_uid),
        gid: Some(stat.st_gid),
        inode: stat.st_ino,
        // Only hard links need the device, whose number may change with a reboot.
        device_id: if is_linked { stat.st_dev } else { 0 },
        size: if file_type.is_file() { stat.st_size as u64 } else { 0 },
        links: if is_linked { stat.st_nlink as _ } else { 1 },
        ..Metadata::default()
    }
}

/// restic reads only years of four digits.
fn timestamp(seconds: i64, nanoseconds: i32) -> Timestamp {
    const YEAR_1: i64 = -62_135_596_800;
    Timestamp::new(seconds.max(YEAR_1), nanoseconds).unwrap_or(Timestamp::MAX)
}

fn read_xattrs(path: &str, buffer: &mut [u8], meta: &mut Metadata) -> io::Result<()> {
    let length = match rustix::fs::listxattr(path, &mut *buffer) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let names = str::from_utf8(&buffer[..length]).map(str::to_owned);
    let names = names.map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
    for name in names.split_terminator('\0') {
        let length = match rustix::fs::getxattr(path, name, &mut *buffer) {
            Err(Errno::NODATA) => continue,
            length => length?,
        };
        // rustic does not export the attribute's type, so it is made from its JSON.
        meta.extended_attributes.push(serde_json::from_value(serde_json::json!({ "name": name, "value": null }))?);
        if let Some(attribute) = meta.extended_attributes.last_mut() {
            attribute.value = Some(buffer[..length].to_vec());
        }
    }
    meta.extended_attributes.sort();
    Ok(())
}

/// The names of the extended attributes that [`write`] has left out in this process.
pub fn unsupported_xattrs() -> BTreeSet<String> {
    UNSUPPORTED.lock().clone()
}

/// Gives a complete file its attributes. The owner is first, since a change of it drops setuid bits and capabilities.
pub fn write(handle: impl AsFd, node: &Node) -> io::Result<()> {
    let path = proc_path(&handle);
    let meta = &node.meta;
    std::os::unix::fs::chown(&path, meta.uid, meta.gid)?;
    for attribute in &meta.extended_attributes {
        let value = attribute.value.as_deref().unwrap_or_default();
        match rustix::fs::setxattr(&path, &attribute.name, value, XattrFlags::empty()) {
            Ok(()) => {}
            // It may belong to the former file system, as `btrfs.compression` does.
            Err(Errno::NOTSUP) => {
                let mut names = UNSUPPORTED.lock();
                if names.len() < UNSUPPORTED_MAX {
                    names.insert(attribute.name.clone());
                }
            }
            Err(error) => return Err(io::Error::other(format!("extended attribute {}: {error}", attribute.name))),
        }
    }
    if let Some(mode) = meta.mode.filter(|_| !node.is_symlink()) {
        let special_bits: u32 = SPECIAL_BITS.iter().filter(|bits| mode & bits.1 != 0).map(|bits| bits.0).sum();
        rustix::fs::chmod(&path, Mode::from_raw_mode(special_bits | mode & 0o777))?;
    }
    if let Some(nanoseconds) = meta.mtime.map(Timestamp::as_nanosecond) {
        const SECOND: i128 = 1_000_000_000;
        let time =
            Timespec { tv_sec: nanoseconds.div_euclid(SECOND) as _, tv_nsec: nanoseconds.rem_euclid(SECOND) as _ };
        rustix::fs::utimensat(
            CWD,
            &path,
            &Timestamps { last_access: time, last_modification: time },
            AtFlags::empty(),
        )?;
    }
    Ok(())
}
