//! TLS to backends.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use trust::{Authorities, Shown, Use, verify_host, verify_tls12_signature, verify_tls13_signature};
use x509_parser::extensions::GeneralName;

use super::Keys;
use crate::{
    config::{BackendTls, Trust},
    proxy::refusals::{Peer, Refusals, Role},
};

/// What a connection to a backend will carry.
#[derive(Clone, Copy)]
pub enum Protocol {
    Http1,
    Http2,
    Opaque,
}

pub struct Connector {
    config: BackendTls,
    roots: Option<Arc<Authorities>>,
    identity: Option<Arc<CertifiedKey>>,
    client: Arc<ClientConfig>,
    refusals: Arc<Refusals>,
}

impl Keys {
    /// Returns `old` if nothing in it has changed.
    pub fn connector(&self, config: &BackendTls, old: Option<&Arc<Connector>>) -> Arc<Connector> {
        let roots = match &config.trust {
            Trust::System => Some(self.system_roots.get_or_init(system_roots).clone()),
            Trust::Authority(name) => self.authorities.get(name),
            Trust::Unverified => None,
        };
        let identity = config.client_certificate.as_ref().and_then(|name| self.certificates.get(name));
        if let Some(old) =
            old.filter(|old| old.config == *config && same(&old.roots, &roots) && same(&old.identity, &identity))
        {
            return old.clone();
        }
        let algorithms = trust::provider().signature_verification_algorithms;
        let verifier = Arc::new(Verifier { config: config.clone(), roots: roots.clone(), algorithms });
        let builder = ClientConfig::builder().dangerous().with_custom_certificate_verifier(verifier);
        let client = match identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        Arc::new(Connector {
            config: config.clone(),
            roots,
            identity,
            client: Arc::new(client),
            refusals: self.refusals.clone(),
        })
    }
}

fn same<T>(a: &Option<Arc<T>>, b: &Option<Arc<T>>) -> bool {
    a.as_ref().map(Arc::as_ptr) == b.as_ref().map(Arc::as_ptr)
}

fn system_roots() -> Arc<Authorities> {
    Arc::new(trust::system_roots().into_iter().collect())
}

impl Connector {
    pub async fn connect(&self, stream: TcpStream, protocol: Protocol) -> io::Result<TlsStream<TcpStream>> {
        if self.config.client_certificate.is_some() && self.identity.is_none() {
            return Err(io::Error::other("the client certificate is missing"));
        }
        let address = stream.peer_addr()?.ip();
        let name = match &self.config.server_name {
            Some(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            None => address.into(),
        };
        // Without ALPN, a server speaks HTTP/1, and cannot refuse the offer.
        let protocols = match protocol {
            Protocol::Http2 => vec![b"h2".to_vec()],
            Protocol::Http1 | Protocol::Opaque => Vec::new(),
        };
        let connected = TlsConnector::from(self.client.clone()).with_alpn(protocols).connect(name, stream).await;
        let peer = || Peer { role: Role::Backend, address, host: self.config.server_name.clone() };
        connected.inspect_err(|error| self.refusals.add_handshake_error(peer(), error))
    }
}

#[derive(Debug)]
struct Verifier {
    config: BackendTls,
    roots: Option<Arc<Authorities>>,
    algorithms: WebPkiSupportedAlgorithms,
}

fn has_uri(leaf: &CertificateDer<'_>, uri: &str) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(leaf) else { return false };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::URI(uri)))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.config.trust == Trust::Unverified {
            return Ok(ServerCertVerified::assertion());
        }
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        roots.verify(Shown { certificate: leaf, intermediates: rest, wanted: Use::Server, now })?;
        let has_name = |name: &String| verify_host(leaf, name).is_ok() || has_uri(leaf, name);
        if self.config.names.is_empty() {
            verify_host(leaf, &server_name.to_str())?;
        } else if !self.config.names.iter().any(has_name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Self-signed servers may have keys that are too weak to be verified.
        if self.config.trust == Trust::Unverified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.config.trust == Trust::Unverified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
