//! Verification of the other end's certificate: its authority, time and use by [`trust`], and by etcd's rules its common
//! name or host, and whether it is revoked. Source: etcd, `client/pkg/transport/listener.go`, `listener_tls.go`.

use std::{collections::HashSet, path::Path};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime, pem::PemObject as _},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _, revocation_list::CertificateRevocationList};

use super::{TlsError, files, settings::Allowed};

/// Serial numbers of revoked certificates, as the bytes of the number without leading zeros.
#[derive(Debug, Default)]
pub struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Reads a list in DER, as etcd takes it, or PEM. Like etcd it asks for nothing but the serial numbers.
    pub fn read(path: &Path) -> Result<Revoked, TlsError> {
        let error = |reason: String| TlsError::File { path: path.into(), reason };
        let bytes = files::read(path)?;
        let der = CertificateRevocationListDer::from_pem_slice(&bytes).map_or(bytes, |list| list.to_vec());
        let (_, list) = CertificateRevocationList::from_der(&der)
            .map_err(|reason| error(format!("no certificate revocation list: {reason}")))?;
        Ok(Revoked(list.iter_revoked_certificates().map(|one| one.user_certificate.to_bytes_be()).collect()))
    }

    fn holds(&self, certificate: &CertificateDer<'_>) -> Result<bool, Error> {
        Ok(self.0.contains(&parse(certificate)?.tbs_certificate.serial.to_bytes_be()))
    }
}

/// The common name of a certificate's subject; empty when there is none.
pub fn common_name(certificate: &CertificateDer<'_>) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return String::new() };
    let name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    name.unwrap_or_default().to_string()
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let parsed = X509Certificate::from_der(certificate).map(|(_, certificate)| certificate);
    parsed.map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))
}

impl Allowed {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let is_allowed = match self {
            Allowed::Any => true,
            Allowed::CommonNames(names) => names.contains(&common_name(certificate)),
            Allowed::Hostnames(hosts) => hosts.iter().any(|host| trust::verify_host(certificate, host).is_ok()),
        };
        if is_allowed { Ok(()) } else { Err(Error::General("client certificate authentication failed".into())) }
    }
}

/// Asks a client for a certificate and looks at it.
#[derive(Debug)]
pub struct ClientVerifier {
    pub inner: trust::ClientVerifier,
    pub allowed: Allowed,
    pub revoked: Revoked,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The acceptor logs a refusal, with the client's address.
        self.inner.verify(end_entity, intermediates, now)?;
        self.allowed.check(end_entity)?;
        for certificate in [end_entity].into_iter().chain(intermediates) {
            if self.revoked.holds(certificate)? {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Looks at the certificate of a member that is connected to.
#[derive(Debug)]
pub struct ServerVerifier {
    pub inner: trust::ServerVerifier,
    pub allowed: Allowed,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The dialer logs a refusal, with the member's URL.
        self.inner.verify(end_entity, intermediates, server_name, now)?;
        self.allowed.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
