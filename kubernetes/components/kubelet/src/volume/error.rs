//! Why a volume could not be set up or torn down. The messages appear in the pod's events.

use std::{io, path::PathBuf};

use api_types::Str;

use super::claim::GID_ANNOTATION;
use crate::spec::downward_api;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cause includes the path: see [`::host::tree::at`].
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("container runtime: {}", .0.message())]
    Runtime(#[from] tonic::Status),
    #[error("{0} are not supported")]
    Unsupported(String),
    #[error("the volume has no source")]
    NoSource,
    #[error("{0:?} is not a valid volume name")]
    InvalidName(String),
    #[error("applying fsGroup failed: {0}")]
    Ownership(#[source] io::Error),

    #[error("the medium \"{0}\" needs a request for huge pages of exactly one matching size")]
    HugePageSize(String),
    #[error("the hostPath {} must not contain '..'", .0.display())]
    HostPathBackstep(PathBuf),
    #[error("hostPath type check failed: {} is not {expected}: {found}", path.display())]
    HostPathType { path: PathBuf, expected: &'static str, found: String },
    #[error("the volume is on hold: {0}")]
    Held(String),
    #[error("the volume cannot be used: {0}")]
    Unusable(#[from] local_volume::state::Unusable),
    #[error("volume \"{volume}\" is missing on the node: {source}")]
    Missing { volume: Str, source: io::Error },
    #[error("the NFS server {0:?} is neither a host name nor an address")]
    InvalidNfsServer(String),
    #[error("{} is neither a directory nor a block device", .0.display())]
    LocalPathType(PathBuf),
    #[error("{} has no file system, and is formatted only for a new pod that may write to it", .0.display())]
    NotFormatted(PathBuf),
    #[error("volume {volume} has volumeMode {mode}, but is specified in {field}")]
    WrongMode { volume: Str, mode: &'static str, field: &'static str },

    #[error("{kind} \"{name}\" not found")]
    ObjectNotFound { kind: &'static str, name: Str },
    #[error("configmap references non-existent config key: {0}")]
    ConfigMapKeyNotFound(Str),
    #[error("references non-existent secret key: {0}")]
    SecretKeyNotFound(Str),
    #[error("{whose} {what} on this node would take more than {mebibytes} MiB")]
    NodeLimit { whose: &'static str, what: &'static str, mebibytes: u64 },
    #[error("{0}")]
    DownwardApi(#[from] downward_api::Error),
    #[error(transparent)]
    Certificates(#[from] super::certificates::Error),

    #[error("PVC {namespace}/{claim} is not bound to volume {volume}")]
    ClaimMismatch { namespace: Str, claim: Str, volume: Str },
    #[error("PVC {namespace}/{claim} was not created for pod {namespace}/{pod} (pod is not owner)")]
    ClaimNotOwned { namespace: Str, claim: Str, pod: Str },
    #[error("the annotation {GID_ANNOTATION} of volume {volume} is not a group id: {value:?}")]
    InvalidGid { volume: Str, value: String },

    #[error("missing value for {}", .0.join(", "))]
    SubPathVariables(Vec<String>),
    #[error("error SubPath `{0}` must not be an absolute path")]
    SubPathAbsolute(String),
    #[error("unable to provision SubPath `{0}`: must not contain '..'")]
    SubPathBackstep(String),
    #[error(transparent)]
    TooLarge(#[from] crate::spec::expansion::TooLarge),
    /// The message omits the cause, which could reveal the node's file system to the pod's owner.
    #[error("failed to {action} for volumeMount \"{volume}\" of container \"{container}\"")]
    SubPathMount { action: &'static str, volume: String, container: String, source: io::Error },
}
