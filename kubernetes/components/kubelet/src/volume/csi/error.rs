//! Why an operation on a CSI volume failed. The messages appear in events.

use std::{error::Error as _, io, path::PathBuf};

use api_types::Str;
use tonic::{Code, Status};

use crate::runtime::rpc_text;

/// How many characters of a driver's message are shown.
const MAX_MESSAGE: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    SeLinux(#[from] crate::volume::selinux::Error),
    #[error("{0:?} is not a valid name")]
    InvalidName(Str),
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NotRegistered(Str),
    #[error("{method} of CSI driver {driver}: {}", rpc_text(status).chars().take(MAX_MESSAGE).collect::<String>())]
    Call { driver: Str, method: &'static str, status: Status },
    #[error("CSI driver {driver} reported success, but {} does not exist", path.display())]
    NotPublished { driver: Str, path: PathBuf },
    #[error("CSI driver {driver} reported success, but {cause}")]
    LeftBehind { driver: Str, cause: io::Error },
    #[error("volume mode \"{mode}\" not supported by driver {driver}: see its CSIDriver's volumeLifecycleModes")]
    LifecycleMode { driver: Str, mode: Str },
    #[error("cannot get the secret {namespace}/{name}: {source}")]
    Secret { namespace: Str, name: Str, source: api_client::Error },
    #[error("failed to fetch token: {0}")]
    Token(#[source] api_client::Error),
    #[error("timed out waiting for CSI driver {driver} to attach the volume: {state}")]
    NotAttached { driver: Str, state: String },
    #[error("CSI driver {0} cannot attach more volumes to this node")]
    AttachLimit(Str),
    #[error("applying fsGroup failed: {0}")]
    Ownership(#[source] io::Error),
    #[error("the driver reported an empty node id")]
    NoNodeId,
    #[error("detected topology value collision: driver reported {key:?}:{reported:?} but existing label is {label:?}")]
    TopologyCollision { key: String, reported: String, label: Str },
}

impl Error {
    /// The code with which the driver has finally refused a call. After any other error the call may still take effect.
    pub(super) fn final_code(&self) -> Option<Code> {
        let Self::Call { status, .. } = self else { return None };
        let in_progress =
            [Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable, Code::ResourceExhausted, Code::Aborted];
        // A status with a source comes from the connection, not from the driver.
        Some(status.code()).filter(|code| !in_progress.contains(code) && status.source().is_none())
    }

    /// Whether the volume failed to be staged, which upstream's events call `MountDevice`.
    pub(crate) fn is_from_staging(&self) -> bool {
        matches!(self, Self::Call { method: "NodeStageVolume", .. })
    }
}
