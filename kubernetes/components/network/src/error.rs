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
    /// The kernel refused a transaction because of this object.
    #[error("cannot write {object} to nftables: {source}{}", nftables_hint(source))]
    Nftables { object: String, source: io::Error },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot listen on {at}: {source}")]
    Listen { at: SocketAddr, source: io::Error },
    /// An option has an invalid value, or the node is not set up as the options require.
    #[error("{0}")]
    Option(String),
    #[error("{program} refused: invalid JSON: {cause}")]
    InvalidOutput { program: &'static str, cause: serde_json::Error },
    #[error("netlink refused: {0}")]
    Netlink(io::Error),
    /// The file is not a `KubeProxyConfiguration`.
    #[error("{}: {cause}", path.display())]
    ProxyConfiguration { path: PathBuf, cause: BoxError },
    #[error("cluster domain {domain:?}: {cause}")]
    ClusterDomain { domain: String, cause: BoxError },
    #[error(
        "no CNI plugins {} in {}, where the container runtime looks; install the package containernetworking-plugins",
        plugins.join(", "),
        join_paths(directories)
    )]
    MissingPlugins { plugins: Vec<&'static str>, directories: Vec<PathBuf> },
    #[error("the node has no range of pod addresses")]
    NoPodRange,
    /// The Node lacks an InternalIP or a podCIDR of the tunnel's address family.
    #[error("the node has no {field} for the tunnel {tunnel}")]
    IncompleteNode { field: &'static str, tunnel: &'static str },
    #[error("this kernel has no WireGuard: it needs Linux 5.6 or later with the module `wireguard`")]
    NoWireGuard,
    /// The patch failed or timed out.
    #[error("cannot annotate the Node: {0}")]
    AnnotateNode(BoxError),
}

impl From<flags::Error> for Error {
    fn from(error: flags::Error) -> Self {
        Self::Option(error.to_string())
    }
}

fn nftables_hint(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::ENOENT | libc::EOPNOTSUPP) => {
            "; the kernel may lack a module of nftables, as after its package was upgraded"
        }
        Some(libc::EPERM) => "; another process owns the table, or this one lacks CAP_NET_ADMIN",
        Some(libc::EMSGSIZE) => "; raise the sysctl net.core.wmem_max outside this user namespace",
        _ => "",
    }
}

pub(crate) fn join_paths(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}
