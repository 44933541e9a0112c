//! A FUSE mount that stands for an NFS export with `root_squash`. It has the directory `sub`, refuses chown and chmod,
//! and can stop responding.

use std::{
    fs::File,
    io::{Read, Write},
    os::fd::AsRawFd,
    sync::Arc,
};

use parking_lot::Mutex;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::volumes::sh;

const LOOKUP: u32 = 1;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const STATFS: u32 = 17;
const INIT: u32 = 26;
const OPENDIR: u32 = 27;
const READDIR: u32 = 28;
const RELEASEDIR: u32 = 29;
/// FORGET, INTERRUPT and BATCH_FORGET.
const WITHOUT_REPLY: [u32; 3] = [2, 36, 42];
const REQUEST_HEADER: usize = 40;

pub struct Share {
    path: String,
    device: Arc<File>,
    /// The replies that are held back, while the share is stalled.
    held: Arc<Mutex<Option<Vec<Vec<u8>>>>>,
}

impl Share {
    pub fn mount(path: &str) -> Self {
        sh(&format!("mkdir -p {path}"));
        let device = Arc::new(File::options().read(true).write(true).open("/dev/fuse").unwrap());
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", device.as_raw_fd());
        let options = std::ffi::CString::new(options).unwrap();
        rustix::mount::mount("share", path, "fuse", MountFlags::empty(), options.as_c_str()).unwrap();
        let share = Self { path: path.into(), device: device.clone(), held: Arc::default() };
        let held = share.held.clone();
        std::thread::spawn(move || {
            let mut request = vec![0; 1 << 20];
            while let Ok(length) = (&*device).read(&mut request) {
                let Some(reply) = reply_to(&request[..length]) else { continue };
                match &mut *held.lock() {
                    Some(held) => held.push(reply),
                    None => drop((&*device).write(&reply)),
                }
            }
        });
        share
    }

    pub fn stall(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    /// How many calls wait for the share.
    pub fn waiting(&self) -> usize {
        self.held.lock().as_ref().map_or(0, Vec::len)
    }

    pub fn resume(&self) {
        for reply in self.held.lock().take().into_iter().flatten() {
            let _ = (&*self.device).write(&reply);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resume();
        let _ = rustix::mount::unmount(self.path.as_str(), UnmountFlags::DETACH);
    }
}

fn reply_to(request: &[u8]) -> Option<Vec<u8>> {
    let words = |words: &[u32]| words.iter().flat_map(|word| word.to_ne_bytes()).collect::<Vec<u8>>();
    let operation = u32::from_ne_bytes(request[4..8].try_into().unwrap());
    let node = u64::from_ne_bytes(request[16..24].try_into().unwrap());
    // Nothing is cached, so that every access reaches the share.
    let attributes = |node: u64| [&node.to_ne_bytes()[..], &[0; 52], &words(&[0o40777, 2, 0, 0, 0, 4096, 0])].concat();
    let (error, body) = match operation {
        _ if WITHOUT_REPLY.contains(&operation) => return None,
        INIT => (0, words(&[7, 22, 0, 0, 0, 4096])),
        LOOKUP if node == 1 && request[REQUEST_HEADER..] == *b"sub\0" => {
            (0, [&2_u64.to_ne_bytes()[..], &[0; 32], &attributes(2)].concat())
        }
        LOOKUP => (libc::ENOENT, Vec::new()),
        GETATTR => (0, [vec![0; 16], attributes(node)].concat()),
        SETATTR => (libc::EPERM, Vec::new()),
        STATFS => (0, vec![0; 80]),
        OPENDIR => (0, vec![0; 16]),
        READDIR | RELEASEDIR => (0, Vec::new()),
        _ => (libc::ENOSYS, Vec::new()),
    };
    let header = words(&[16 + u32::try_from(body.len()).unwrap(), (-error).cast_unsigned()]);
    Some([&header[..], &request[8..16], &body].concat())
}
