//! Clients' certificates.

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject as _},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use trust::{ClientVerifier, verify_tls12_signature, verify_tls13_signature};

use crate::config::ClientAuth;

/// What a handshake found out about the client.
pub struct ClientVerdict {
    /// What the site asked for at that time. It may have changed since.
    pub config: ClientAuth,
    /// The client's certificate comes first, and the client has proved to have its key. Empty if it sent none.
    pub chain: Vec<CertificateDer<'static>>,
    /// It is an error unless there is a chain that leads to the authority.
    pub verified: Result<(), Error>,
}

#[derive(Debug)]
pub struct Verifier {
    /// Without it, the authority or its revocation lists are unusable, and no client is valid.
    inner: Option<ClientVerifier>,
    is_required: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub fn new(config: &ClientAuth, pem: &str) -> Self {
        let build = || {
            let lists = match &config.revoked {
                None => Vec::new(),
                Some(pem) => {
                    let lists: Result<Vec<_>, _> =
                        CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).collect();
                    lists.ok().filter(|lists| !lists.is_empty())?
                }
            };
            let authorities = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
            ClientVerifier::new(authorities).ok()?.with_revocation_lists(lists).ok()
        };
        let algorithms = trust::provider().signature_verification_algorithms;
        Self { inner: build(), is_required: config.is_required, algorithms }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let inner = self.inner.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        inner.verify(leaf, rest, now).map(|()| ClientCertVerified::assertion())
    }

    /// Judges the chain of a handshake that has succeeded with this verifier.
    pub fn verdict(&self, config: ClientAuth, chain: &[CertificateDer<'static>]) -> ClientVerdict {
        let verified = match chain {
            [] => Err(Error::NoCertificatesPresented),
            _ if self.is_required => Ok(()),
            [leaf, rest @ ..] => self.verify(leaf, rest, UnixTime::now()).map(drop),
        };
        ClientVerdict { config, chain: chain.to_vec(), verified }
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

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    #[test]
    fn a_self_signed_client_is_valid_only_if_it_is_the_authority() {
        let [own, other] = [(); 2].map(|()| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap()
        });
        let config = ClientAuth { authority: String::new(), is_required: false, revoked: None };
        let verifier = Verifier::new(&config, &own.pem());
        let verdicts = [own, other].map(|it| verifier.verdict(config.clone(), &[it.der().clone()]).verified.is_ok());
        assert_eq!(verdicts, [true, false]);
    }
}
