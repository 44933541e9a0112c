//! Generates odd directory trees, and describes a tree for comparison.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
        },
    },
    path::{Path, PathBuf},
};

use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use rudder_restic::Id;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

pub const MIB: usize = 1 << 20;

/// Bytes that cannot be compressed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

pub fn generate(root: &Path, seed: u64) {
    const NAMES: [&[u8]; 12] = [
        b"a",
        b"Z",
        b".",
        b" ",
        b"\n",
        b"\\",
        b"\"",
        b"\\x41",
        b"\x01\x7f",
        b"\xff\xfe",
        "é☃".as_bytes(),
        &[b'n'; 120],
    ];
    const SIZES: [usize; 10] = [0, 0, 1, 100, 100, 4096, 5000, MIB / 2, MIB / 2 + 1, MIB + 7];
    let mut random = StdRng::seed_from_u64(seed);
    let mut directories = vec![root.to_owned()];
    let mut files = Vec::new();
    let mut all = vec![root.to_owned()];
    for number in 0..120 {
        let mut name = NAMES.choose_multiple(&mut random, 2).copied().collect::<Vec<_>>().concat();
        name.extend(number.to_string().bytes());
        let path = directories.choose(&mut random).unwrap().join(OsString::from_vec(name));
        let special = |kind, device| rustix::fs::mknodat(CWD, &path, kind, Mode::RUSR, device).unwrap();
        match number % 12 {
            0..4 => {
                fs::write(&path, noise(random.random(), *SIZES.choose(&mut random).unwrap())).unwrap();
                files.push(path.clone());
            }
            4 | 5 => {
                fs::create_dir(&path).unwrap();
                directories.push(path.clone());
            }
            6 => symlink(["/etc/passwd", "..", "missing", "é\n"].choose(&mut random).unwrap(), &path).unwrap(),
            7 => fs::hard_link(files.choose(&mut random).unwrap(), &path).unwrap(),
            8 => special(FileType::Fifo, 0),
            9 => special(FileType::Socket, 0),
            // Linux reserves these numbers for local use, so they have no driver.
            10 => {
                special([FileType::CharacterDevice, FileType::BlockDevice][number / 12 % 2], rustix::fs::makedev(60, 7))
            }
            _ => {
                let file = File::create(&path).unwrap();
                file.set_len(random.random_range(0..2 * MIB as u64)).unwrap();
                file.write_all_at(b"island", random.random_range(0..2 * MIB as u64)).unwrap();
            }
        }
        all.push(path);
    }
    for path in all {
        let metadata = fs::symlink_metadata(&path).unwrap();
        lchown(&path, Some(random.random_range(0..3) * 999), Some(random.random_range(0..3) * 100_000)).unwrap();
        if !metadata.is_symlink() {
            fs::set_permissions(&path, Permissions::from_mode(random.random_range(0..0o10000))).unwrap();
        }
        if metadata.is_file() || metadata.is_dir() {
            for name in ["user.b", "user.a", "trusted.c"].into_iter().take(random.random_range(0..4)) {
                let value = noise(random.random(), random.random_range(1..100));
                rustix::fs::lsetxattr(&path, name, &value, XattrFlags::empty()).unwrap();
            }
        }
        set_mtime(&path, random.random_range(0..4_000_000_000), random.random_range(0..1_000_000_000));
    }
}

pub fn set_mtime(path: &Path, tv_sec: i64, tv_nsec: i64) {
    let time = Timespec { tv_sec, tv_nsec };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

/// A short path to an open directory, however deep it is.
pub fn short_path(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}/.", directory.as_raw_fd()).into()
}

#[derive(Debug, PartialEq)]
pub struct Description {
    pub mode: u32,
    owner: (u32, u32),
    mtime: (i64, i64),
    device: u64,
    /// Of a file, or a link's target.
    pub content: Option<Id>,
    xattrs: BTreeMap<OsString, Vec<u8>>,
    /// Differs from its own path if it is a hard link.
    first_path: PathBuf,
}

pub type Tree = BTreeMap<PathBuf, Description>;

pub fn describe(root: &Path) -> Tree {
    let mut tree = Tree::new();
    visit(root, PathBuf::new(), &mut tree, &mut HashMap::new());
    tree
}

fn visit(path: &Path, relative: PathBuf, tree: &mut Tree, inodes: &mut HashMap<u64, PathBuf>) {
    let metadata = fs::symlink_metadata(path).unwrap();
    let mut content = None;
    if metadata.is_file() {
        content = Some(Id::of(&fs::read(path).unwrap()));
    } else if metadata.is_symlink() {
        content = Some(Id::of(fs::read_link(path).unwrap().as_os_str().as_bytes()));
    } else if metadata.is_dir() {
        let directory = File::open(path).unwrap();
        let names: BTreeSet<_> = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        for name in names {
            visit(&short_path(&directory).join(&name), relative.join(name), tree, inodes);
        }
    }
    let mut names = [0; 1024];
    let mut value = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut names).unwrap();
    let xattrs = names[..length].split(|&byte| byte == 0).filter(|name| !name.is_empty()).map(|name| {
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        (OsStr::from_bytes(name).to_owned(), value[..length].to_vec())
    });
    let description = Description {
        mode: metadata.mode(),
        owner: (metadata.uid(), metadata.gid()),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        device: metadata.rdev(),
        content,
        xattrs: xattrs.collect(),
        first_path: inodes.entry(metadata.ino()).or_insert(relative.clone()).clone(),
    };
    tree.insert(relative, description);
}

#[track_caller]
pub fn assert_same(directory: &Path, expected: &Tree) {
    let actual = describe(directory);
    for path in actual.keys().chain(expected.keys()) {
        assert_eq!(actual.get(path), expected.get(path), "{path:?}");
    }
}
