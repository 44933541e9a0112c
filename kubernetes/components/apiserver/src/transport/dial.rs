//! Outbound connections to kubelets, pods, Services and aggregated API servers.

use std::{sync::Arc, time::Duration};

pub use http_client::{Connection, Stream};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio_rustls::TlsConnector;
use trust::ServerVerifier;

use super::{Egress, Identity};
use crate::api::Status;

/// Why a TLS client configuration cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    CaBundle,
    #[error("the client certificate cannot be used: {0}")]
    IdentityPem(#[from] rustls::pki_types::pem::Error),
    #[error("the client certificate cannot be used: {0}")]
    Identity(#[from] rustls::Error),
}

pub const CONNECT: Duration = Duration::from_secs(30);

/// Connects to a host in the cluster, with TLS if `tls` is given. `name` is the TLS server name.
pub async fn connect(
    egress: &Egress,
    (host, port): (&str, u16),
    tls: Option<&Arc<ClientConfig>>,
    name: &str,
) -> Result<Connection, Status> {
    let failed = |why: &dyn std::fmt::Display| {
        Status::new(503, "ServiceUnavailable", format!("error trying to reach service: dial tcp {host}:{port}: {why}"))
    };
    let connecting = async {
        let stream = egress.to_cluster(host, port).await.map_err(|error| failed(&error))?;
        let Some(tls) = tls else { return Ok(stream) };
        let name = ServerName::try_from(name.to_owned()).map_err(|error| failed(&error))?;
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await.map_err(|error| failed(&error))?;
        Ok(Box::new(stream) as Connection)
    };
    tokio::time::timeout(CONNECT, connecting).await.unwrap_or_else(|_| Err(failed(&"i/o timeout")))
}

/// Which server certificates are trusted.
#[derive(Clone, Copy)]
pub enum Trust<'a> {
    /// No verification. Upstream does this for pods, and for kubelets if no CA is configured.
    Insecure,
    System,
    /// A PEM bundle of CA certificates.
    CaBundle(&'a [u8]),
}

/// Builds a TLS client configuration. Without `ca`, the server certificate is not verified.
pub fn tls(identity: Option<&Identity>, ca: Option<&[u8]>) -> Result<Arc<ClientConfig>, TlsError> {
    client_config(ca.map_or(Trust::Insecure, Trust::CaBundle), identity).map(Arc::new)
}

pub fn verifier(trust: Trust<'_>) -> Result<ServerVerifier, TlsError> {
    Ok(match trust {
        Trust::Insecure => ServerVerifier::any_certificate(),
        Trust::System => ServerVerifier::new(trust::system_roots()),
        Trust::CaBundle(pem) => {
            let read = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok();
            ServerVerifier::new(read.filter(|read| !read.is_empty()).ok_or(TlsError::CaBundle)?)
        }
    })
}

pub fn client_config(trust: Trust<'_>, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    let builder = verifier(trust)?.into_client();
    let Some(identity) = identity else { return Ok(builder.with_no_client_auth()) };
    let chain = CertificateDer::pem_slice_iter(&identity.certificates).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(&identity.key)?;
    Ok(builder.with_client_cert_resolver(trust::identity(chain, key)?))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    #[tokio::test]
    async fn a_self_signed_ca_is_accepted_as_leaf_for_its_own_name() {
        let [(own, key), (other, _)] = [(); 2].map(|()| {
            let mut params = CertificateParams::new(["hook".to_owned()]).unwrap();
            let key = KeyPair::generate().unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            (params.self_signed(&key).unwrap(), key)
        });
        let server = rustls::ServerConfig::builder().with_no_client_auth();
        let server = server.with_single_cert(vec![own.der().clone()], key.serialize_der().try_into().unwrap());
        let server = tokio_rustls::TlsAcceptor::from(Arc::new(server.unwrap()));
        for (trusted, name, is_accepted) in [(&own, "hook", true), (&own, "elsewhere", false), (&other, "hook", false)]
        {
            let (client_io, server_io) = tokio::io::duplex(1 << 16);
            let client = TlsConnector::from(tls(None, Some(trusted.pem().as_bytes())).unwrap());
            let (connected, _) =
                tokio::join!(client.connect(name.try_into().unwrap(), client_io), server.accept(server_io));
            assert_eq!(connected.is_ok(), is_accepted, "{name}");
        }
    }
}
