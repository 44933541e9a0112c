//! The errors of the egress selector.

use std::path::PathBuf;

use http::uri::InvalidUri;

use crate::{
    config_file::FileError,
    transport::{dial::TlsError, grpc_socket::CallError},
};

/// Why an `EgressSelectorConfiguration` is unusable. No variant holds a proxy's URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{}: {source}", path.display())]
    InFile { path: PathBuf, source: Box<ConfigError> },
    #[error("egress selection {name:?}: {source}")]
    InSelection { name: String, source: Box<ConfigError> },
    #[error("Duplicate value")]
    Duplicate,
    #[error(r#"supported values: "cluster", "controlplane", "etcd""#)]
    UnknownName,
    #[error("the store can only be reached directly")]
    ProxyForStore,
    #[error("transport must be absent for direct connect")]
    DirectWithTransport,
    #[error("UDS must be set with GRPC")]
    GrpcWithoutUds,
    #[error("one of TCP or UDS must be set")]
    TransportCount,
    #[error("invalid proxy server url: {0}")]
    Url(#[source] InvalidUri),
    #[error("url must be one of https:// with a tlsConfig, or one of http:// without")]
    SchemeAndTls,
}

/// Why a konnectivity tunnel cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error(transparent)]
    Connect(#[from] CallError),
    #[error(transparent)]
    Send(#[from] futures::channel::mpsc::SendError),
    #[error("its proxy: {}", .0.message())]
    Status(Box<tonic::Status>),
    #[error("dial closed")]
    Closed,
    #[error("{0}")]
    Refused(String),
}
