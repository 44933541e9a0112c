//! Clients' certificates.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, ring::default_provider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject as _},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::config::ClientAuth;

/// What a handshake found out about the client.
pub struct ClientVerdict {
    /// What the site asked for at that time. It may have changed since.
    pub config: ClientAuth,
    /// The client's certificate comes first, and the client has proved to have its key. Empty if it sent none.
    pub chain: Vec<CertificateDer<'static>>,
    /// Whether there is a chain, and it leads to the authority.
    pub is_valid: bool,
}

#[derive(Debug)]
pub struct Verifier {
    /// Without it, the authority or its revocation lists are unusable, and no client is valid.
    inner: Option<Arc<dyn ClientCertVerifier>>,
    is_required: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub fn new(config: &ClientAuth, roots: Option<Arc<RootCertStore>>) -> Self {
        let build = || {
            let lists = match &config.revoked {
                None => Vec::new(),
                Some(pem) => {
                    let lists: Result<Vec<_>, _> =
                        CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).collect();
                    lists.ok().filter(|lists| !lists.is_empty())?
                }
            };
            WebPkiClientVerifier::builder(roots?).with_crls(lists).build().ok()
        };
        let algorithms = default_provider().signature_verification_algorithms;
        Self { inner: build(), is_required: config.is_required, algorithms }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.inner.as_ref().ok_or(CertificateError::UnknownIssuer)?.verify_client_cert(leaf, rest, now)
    }

    /// Judges the chain of a handshake that has succeeded with this verifier.
    pub fn verdict(&self, config: ClientAuth, chain: &[CertificateDer<'static>]) -> ClientVerdict {
        let is_valid = |(leaf, rest)| self.is_required || self.verify(leaf, rest, UnixTime::now()).is_ok();
        ClientVerdict { config, chain: chain.to_vec(), is_valid: chain.split_first().is_some_and(is_valid) }
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.as_ref().map_or(&[], |inner| inner.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.is_required { self.verify(leaf, rest, now) } else { Ok(ClientCertVerified::assertion()) }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
