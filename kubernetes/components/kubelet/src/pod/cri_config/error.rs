//! Why no CRI configuration can be built for a pod. The messages appear in its events and container statuses.

use std::{io, path::PathBuf};

use api_types::Str;

use crate::{spec::expansion::TooLarge, volume};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "failed to construct FQDN from pod hostname and cluster domain, FQDN {0} is too long (64 is the max characters \
         allowed, current size is {length})",
        length = .0.len()
    )]
    FqdnTooLong(String),
    #[error("create user namespace: no users are left on this node")]
    UserNamespacesExhausted,
    #[error("create user namespace: {}: {source}", path.display())]
    UserNamespaceFile { path: PathBuf, source: io::Error },

    #[error("localhostProfile must be set if seccompProfile type is Localhost.")]
    MissingLocalhostProfile,
    #[error("container's runAsUser breaks non-root policy (pod: \"{pod}\", container: {container})")]
    RootUser { pod: String, container: Str },
    #[error("container has runAsNonRoot and image will run as root (pod: \"{pod}\", container: {container})")]
    RootImage { pod: String, container: Str },
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root \
         (pod: \"{pod}\", container: {container})"
    )]
    NonNumericUser { user: String, pod: String, container: Str },
    #[error(
        "container has runAsNonRoot and image has an invalid user id ({uid}). (Must be 1-(2147483647)) \
         (pod: \"{pod}\", container: {container})"
    )]
    InvalidUserId { uid: i64, pod: String, container: Str },
    #[error("unknown stopSignal {0}")]
    StopSignal(String),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),

    #[error("cannot find volume \"{volume}\" to mount into container \"{container}\"")]
    MissingVolume { volume: Str, container: Str },
    #[error(
        "failed to resolve recursive read-only mode: volume \"{0}\" requested recursive read-only mode, but it is not \
         supported by the runtime"
    )]
    RecursiveReadOnly(Str),
    #[error(transparent)]
    Volume(#[from] volume::Error),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
}
