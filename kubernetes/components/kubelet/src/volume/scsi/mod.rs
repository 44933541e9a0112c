//! iscsi and fc volumes: SCSI disks that the node connects to, and that pods mount or use as raw devices.
//!
//! | file | job |
//! |---|---|
//! | `source` | a pod's volume, with every field checked |
//! | `records` | the disks that the node may be connected to, and the pods that use them |
//! | `attachment` | `status.volumesInUse`, and the wait for the attach-detach controller |
//! | `set_up`, `release` | gives a disk to a pod; disconnects those that no pod uses |
//! | `iscsi`, `iscsiadm` | sessions, and the commands that change them |
//! | `fc` | finds a Fibre Channel disk |
//! | `device` | the kernel's block devices, with multipath |
//!
//! Invariants:
//! - A disk's record is written before the node connects to it, and removed after it has disconnected. The records are
//!   what `status.volumesInUse` reports, so a disk that may be mounted here is not attached to another node.
//! - Every step starts from the records and the kernel's state, so it can be repeated after a crash.

mod attachment;
mod device;
mod fc;
mod iscsi;
mod iscsiadm;
mod records;
mod release;
mod set_up;
mod source;

use std::{collections::BTreeSet, io, path::PathBuf};

use api_types::Str;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use iscsiadm::Credentials;
pub use release::release_all;
pub use source::Volume;

/// The node's state of iscsi and fc volumes.
pub struct Disks {
    root: PathBuf,
    /// The names in the latest status that the kubelet has written or is about to write.
    reported: Mutex<BTreeSet<Str>>,
    /// Notified when `status.volumesInUse` may have to change.
    pub in_use_changed: Notify,
    /// To be notified after a pod's volumes were torn down.
    pub released: Notify,
}

impl Disks {
    pub fn new(root: PathBuf) -> Self {
        Self { root, reported: Mutex::default(), in_use_changed: Notify::new(), released: Notify::new() }
    }
}

/// The messages appear in events.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Volume(#[from] super::Error),
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    SeLinux(#[from] super::selinux::Error),
    #[error("{value:?} is not {expected}")]
    Invalid { value: String, expected: &'static str },
    #[error("an inline volume and a PersistentVolume of the pod are both named {0}")]
    NameConflict(String),
    #[error("the key {key} of the CHAP secret {problem}")]
    Credential { key: String, problem: &'static str },
    #[error("{0} is not attached: it is not in the node's {1}")]
    NotAttached(String, &'static str),
    #[error("iscsiadm {action} failed: {cause}")]
    Iscsiadm { action: &'static str, cause: String },
    #[error("the portal does not offer the target {0} to this initiator")]
    NoTarget(String),
    #[error("failed to get any path for iscsi disk: {0}")]
    NoPath(String),
    #[error("no fc disk found")]
    NoFcDisk,
    #[error("the paths {0} and {1} lead to different disks")]
    DifferentDisks(String, String),
    #[error("the disk is in use on this node through another path, {0}")]
    OtherPath(String),
    #[error("{0} is still mounted or held by another device")]
    Busy(String),
    #[error("the disk is write-protected, or another pod on the node has mounted it read-only")]
    ReadOnly,
}
