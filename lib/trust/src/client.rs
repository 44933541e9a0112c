//! How a TLS server verifies a client's certificate.

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime},
    server::{
        VerifierBuilderError,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    Authorities, Shown, Use,
    algorithms::ALL,
    x509::{path, revocation::RevocationList},
};

/// Like rustls's own verifier, but by Go's rules.
#[derive(Debug)]
pub struct ClientVerifier {
    authorities: Authorities,
    revocation_lists: Vec<RevocationList>,
    is_required: bool,
}

impl ClientVerifier {
    /// Requires a certificate that leads to one of `authorities`.
    ///
    /// # Errors
    /// If none of them can be parsed.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, VerifierBuilderError> {
        let authorities = Authorities::from_iter(authorities);
        if authorities.subjects().is_empty() {
            return Err(VerifierBuilderError::NoRootAnchors);
        }
        Ok(Self { authorities, revocation_lists: Vec::new(), is_required: true })
    }

    /// Refuses revoked certificates. Unless `lists` is empty, each CA of a chain must have signed one of them.
    ///
    /// # Errors
    /// If one of them cannot be parsed.
    pub fn with_revocation_lists(
        self,
        lists: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<Self, VerifierBuilderError> {
        let revocation_lists = lists.into_iter().map(RevocationList::parse).collect::<Result<_, _>>()?;
        Ok(Self { revocation_lists, ..self })
    }

    /// Verifies a chain as a handshake does, but logs nothing.
    ///
    /// # Errors
    /// Why the certificate is not trusted.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let shown = Shown { certificate, intermediates, wanted: Use::Client, now };
        path::verify(&self.authorities, &self.revocation_lists, shown).map(drop)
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
        self.authorities.subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let shown = Shown { certificate, intermediates, wanted: Use::Client, now };
        self.verify(certificate, intermediates, now).inspect_err(|reason| shown.log_refusal(reason))?;
        Ok(ClientCertVerified::assertion())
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
