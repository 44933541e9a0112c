//! flexVolume volumes. A driver is a program on the node that mounts and unmounts a pod's volume.
//!
//! | file | job |
//! |---|---|
//! | `driver` | finds a driver, and reads its capabilities and responses |
//! | `exec` | runs a driver with limits on its time and output |
//! | `source` | a pod's volume, and its options for the driver |
//! | `mount`, `unmount` | the two operations |
//!
//! Invariants:
//! - The only state is upstream's directory `volumes/VENDOR~DRIVER/NAME`. It exists before the driver is asked to mount
//!   it, so a call that a restart interrupts is reversed like one that succeeded.
//! - That directory is removed only if it is empty, so a driver's mistake cannot make the kubelet delete data.
//! - The calls for one pod are serialized by [`lock_of_pod`]. No lock spans several pods during a call.

mod driver;
mod exec;
mod mount;
mod source;
mod unmount;

use std::{io, path::PathBuf, sync::Arc};

use parking_lot::Mutex;

pub use mount::mount;
pub use source::Source;
pub use unmount::{remove_directories, unmount_all};

/// The messages appear in events.
#[derive(Debug, thiserror::Error)]
#[error("FlexVolume driver {driver:?}: {cause}")]
pub struct Error {
    driver: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Volume(#[from] super::Error),
    #[error("not a valid driver name")]
    InvalidName,
    #[error("not installed: {} does not exist", .0.display())]
    NotInstalled(PathBuf),
    #[error("drivers that attach are not supported, and its init does not report the capability \"attach\": false")]
    Attaches,
    #[error("{command} command failed: {reason}")]
    Call { command: &'static str, reason: String },
    #[error("it does not support mount, and the default failed: {0}")]
    DefaultMount(#[source] io::Error),
    #[error("unmount reported success, but the volume is still mounted or not empty: {0}")]
    LeftBehind(#[source] io::Error),
    #[error("cannot get the secret {name}: {source}")]
    Secret { name: String, source: api_client::Error },
    #[error("the secret {0} does not exist")]
    SecretNotFound(String),
    #[error("the type of the secret {0} is not the driver's name")]
    SecretType(String),
}

/// Whether an entry of a pod's `volumes` directory belongs to a driver.
pub(super) fn is_driver_directory(name: &str) -> bool {
    !name.starts_with("kubernetes.io~")
}

fn lock_of_pod(uid: &str) -> Arc<Mutex<()>> {
    // The slash keeps the key apart from the names of volumes.
    super::in_use::lock_of(&format!("flex/{uid}"))
}
