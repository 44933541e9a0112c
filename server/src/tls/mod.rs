//! TLS for clients and members. Source: etcd, `client/pkg/transport`, `client/pkg/tlsutil`, `server/embed/etcd.go`.
//!
//! ```text
//! settings.rs      what the flags of one side (client or peer) say, and which combinations are refused
//! protocol.rs      TLS versions, and cipher suites by Go's names
//! files.rs         PEM files, read anew when they have changed
//! verify.rs        what is asked of a peer's certificate beyond its issuer: name, host, revocation
//! san.rs           whether a member connects from where its certificate says
//! accept.rs        the listening end of a connection
//! dial.rs          the connecting end
//! self_signed.rs   --auto-tls, --peer-auto-tls
//! ```
//!
//! Sessions are never resumed: each connection is held against the certificate, authority and revocation files as they
//! are when it begins.

pub mod accept;
pub mod dial;
mod files;
pub mod protocol;
mod san;
pub mod self_signed;
pub mod settings;
mod settings_error;
mod verify;

use std::{path::Path, sync::Arc};

pub use accept::Acceptor;
pub use dial::Dialer;
pub use settings::Settings;

/// Both ends of a member's connections.
pub struct Tls {
    pub client: Option<Arc<Acceptor>>,
    pub metrics: Option<Arc<Acceptor>>,
    pub peer: Option<Arc<Acceptor>>,
    pub dialer: Arc<Dialer>,
}

impl Tls {
    /// Reads the files. Certificates that are yet to be made are written below the data directory of this member, and left
    /// out while it is not known to be its own.
    pub fn open(to_clients: &Settings, to_peers: &Settings, data_dir: Option<&Path>) -> Result<Tls, TlsError> {
        let pair = |settings: &Settings| match (&settings.auto, data_dir) {
            (Some(auto), Some(data_dir)) => self_signed::ensure(data_dir, settings.side, auto).map(Some),
            _ => Ok(settings.pair.clone()),
        };
        let (client, peer) = (pair(to_clients)?, pair(to_peers)?);
        let acceptor = |settings: &Settings, pair: &Option<settings::Pair>| match pair {
            Some(pair) if settings.listens => Acceptor::new(settings, pair).map(Some),
            _ => Ok(None),
        };
        Ok(Tls {
            client: acceptor(to_clients, &client)?.map(Arc::new),
            // As in etcd, where the metrics listeners alone of a client's are made with it.
            metrics: acceptor(to_clients, &client)?.map(|acceptor| Arc::new(acceptor.checking_san())),
            peer: acceptor(to_peers, &peer)?.map(Arc::new),
            dialer: Arc::new(Dialer::new(to_peers, peer.as_ref())?),
        })
    }
}

/// What a verified client certificate says of its holder. Only where `--client-cert-auth` is given, as in etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    pub common_name: String,
}

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{path}: {error}", path = path.display())]
    Io { path: std::path::PathBuf, error: std::io::Error },
    #[error("{path}: {reason}", path = path.display())]
    File { path: std::path::PathBuf, reason: String },
    #[error("{cert} and {key}: {error}", cert = cert.display(), key = key.display())]
    Pair { cert: std::path::PathBuf, key: std::path::PathBuf, error: rustls::Error },
    #[error("no certificate authority is given, and the system's are in none of the known places")]
    NoSystemRoots,
    #[error("TLS: {0}")]
    Rustls(String),
    #[error("making a certificate: {0}")]
    Generate(#[from] rcgen::Error),
}

/// For `crate::fuzzing`: a file of certificates, one of revoked certificates, and a certificate as a client sends it.
#[cfg(fuzzing)]
pub fn fuzzing(path: &std::path::Path, data: &[u8]) {
    let _ = (files::certificates(path), files::authorities(Some(path)));
    let _ = verify::Revoked::read(path);
    let _ = verify::common_name(&data.into());
}
