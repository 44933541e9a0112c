//! The crate's error type.

use std::{io, net::SocketAddr, path::PathBuf};

use api_client::BoxError;

/// Each message includes its cause, because the reconcile loops log an error as one line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A program that the node needs could not be started.
    #[error("cannot run {program}: {source}")]
    Program { program: &'static str, source: io::Error },
    /// A program failed. `message` is the start of its standard error.
    #[error("{program} refused: {message}")]
    Refused { program: &'static str, message: String },
    #[error("{program} refused: invalid JSON: {cause}")]
    InvalidOutput { program: &'static str, cause: serde_json::Error },
    #[error("netlink refused: {0}")]
    Netlink(io::Error),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot listen on {at}: {source}")]
    Listen { at: SocketAddr, source: io::Error },
    /// An option has an invalid value.
    #[error("{0}")]
    Option(String),
    #[error(transparent)]
    Flag(#[from] flags::Error),
    /// The file is not a `KubeProxyConfiguration`.
    #[error("{}: {cause}", path.display())]
    ProxyConfiguration { path: PathBuf, cause: BoxError },
    #[error("cluster domain {domain:?}: {cause}")]
    ClusterDomain { domain: String, cause: BoxError },
    #[error(
        "no CNI plugins {} in {}, where the container runtime looks; Debian's package containernetworking-plugins \
         installs them in /usr/lib/cni",
        plugins.join(", "),
        join_paths(directories)
    )]
    MissingPlugins { plugins: Vec<&'static str>, directories: Vec<PathBuf> },
    #[error("the node has no range of pod addresses")]
    NoPodRange,
    /// The Node lacks an InternalIP or a podCIDR of the tunnel's address family.
    #[error("the node has no {field} for the tunnel {tunnel}")]
    IncompleteNode { field: &'static str, tunnel: &'static str },
    /// The patch failed or timed out.
    #[error("cannot annotate the Node: {0}")]
    AnnotateNode(BoxError),
}

pub(crate) fn join_paths(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}
