//! How a TLS server verifies a client's certificate.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::{
        VerifierBuilderError, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{Authorities, Shown, Use, algorithms::ALL};

/// Like rustls's own verifier, but by Go's rules.
#[derive(Debug)]
pub struct ClientVerifier {
    webpki: Arc<dyn ClientCertVerifier>,
    authorities: Authorities,
    is_required: bool,
}

impl ClientVerifier {
    /// Requires a certificate that leads to one of `authorities`.
    ///
    /// # Errors
    /// If none of them can be parsed.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, VerifierBuilderError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let webpki = WebPkiClientVerifier::builder_with_provider(roots.into(), crate::provider().into()).build()?;
        Ok(Self { webpki, authorities: authorities.into_iter().collect(), is_required: true })
    }

    /// Also admits a client that presents no certificate.
    pub fn optional(self) -> Self {
        Self { is_required: false, ..self }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.webpki.verify_client_cert(certificate, intermediates, now).or_else(|refused| {
            let shown = Shown { certificate, intermediates, wanted: Use::Client, now };
            self.authorities.reconsider(refused, shown, &ALL).map(|()| ClientCertVerified::assertion())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls12_signature(message, certificate, signed, &ALL)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls13_signature(message, certificate, signed, &ALL)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALL.supported_schemes()
    }
}
