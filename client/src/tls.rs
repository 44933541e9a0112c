//! TLS of the connecting end. Source: etcd, `client/pkg/transport/listener.go` (ClientConfig).

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use trust::ServerVerifier;

use crate::{Error, Result};

/// What a client trusts, and what it shows of itself.
///
/// `Tls::default()` trusts the authorities that the system trusts, and shows nothing. The files are read again at each
/// connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The authorities' certificates, PEM. None: the system's.
    pub ca: Option<PathBuf>,
    /// The client's own certificate with its chain, and its key, PEM.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name that servers' certificates must be for. None: the endpoint's host.
    pub server_name: Option<String>,
    /// Takes any certificate. Whoever stands between client and server then reads and changes everything.
    pub insecure_skip_verify: bool,
}

impl Tls {
    /// Trusts the authorities of this file alone.
    pub fn with_ca(ca: impl Into<PathBuf>) -> Tls {
        Tls { ca: Some(ca.into()), ..Tls::default() }
    }

    /// Shows this certificate, whose key is in the other file.
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Tls {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    pub(crate) fn server_name(&self, host: &str) -> Result<ServerName<'static>> {
        let name = self.server_name.as_deref().unwrap_or(host);
        ServerName::try_from(name.to_string())
            .map_err(|_| Error::Tls(format!("{name:?} is no name a certificate can be for")))
    }

    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>> {
        let verifier =
            if self.insecure_skip_verify { ServerVerifier::any_certificate() } else { trusting(self.ca.as_deref())? };
        let builder = verifier.into_client();
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = certificates(certificate)?;
                let der = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| of_file(key, error))?;
                let fits = trust::identity(chain, der);
                let identity =
                    fits.map_err(|error| of_file(certificate, format!("with the key {}: {error}", key.display())))?;
                builder.with_client_cert_resolver(identity)
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

fn of_file(path: &Path, reason: impl std::fmt::Display) -> Error {
    Error::Tls(format!("{}: {reason}", path.display()))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| of_file(path, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|error| of_file(path, error))?;
    if all.is_empty() { Err(of_file(path, "there is no certificate in it")) } else { Ok(all) }
}

/// Trusts the authorities of this file, all of which must be usable, or else the system's.
fn trusting(ca: Option<&Path>) -> Result<ServerVerifier> {
    let Some(path) = ca else {
        let verifier = ServerVerifier::new(trust::system_roots());
        let reason = "this system has no CA certificates; name a file of them (--cacert)";
        return if verifier.trusts_nobody() { Err(Error::Tls(reason.to_string())) } else { Ok(verifier) };
    };
    let given = certificates(path)?;
    for certificate in &given {
        trust::check_encoding(certificate).map_err(|error| of_file(path, error))?;
    }
    Ok(ServerVerifier::new(given))
}
