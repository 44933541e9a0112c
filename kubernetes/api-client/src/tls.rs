//! TLS settings from PEM, accepting the certificates and keys that Go's clients accept.

use std::sync::Arc;

use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The trusted certificate authorities and the client's own identity, in PEM.
#[derive(Clone, Default)]
pub struct Trust {
    /// Without it, the system's root certificates are used.
    pub authorities: Option<Vec<u8>>,
    /// Certificate chain and key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// Why TLS settings are unusable. Errors of the key parsers are dropped because they may quote the key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("insecure-skip-tls-verify cannot be combined with certificate-authority")]
    SkipVerifyWithAuthority,
    #[error("certificate-authority holds no valid PEM certificate")]
    InvalidAuthority,
    #[error("client-certificate holds no valid PEM certificate")]
    InvalidCertificate,
    #[error("client-key is encrypted; remove its passphrase with `openssl pkey`")]
    EncryptedKey,
    #[error("client-key holds no valid PEM private key")]
    InvalidKey,
    #[error("client-key is damaged or not supported; use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    #[error("client-key does not belong to client-certificate")]
    KeyMismatch,
    #[error("TLS: {0}")]
    Protocol(#[source] rustls::Error),
}

pub(crate) fn config(trust: &Trust, skip_verify: bool) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trusted = match (&trust.authorities, skip_verify) {
        (Some(_), true) => return Err(TlsError::SkipVerifyWithAuthority),
        (None, true) => None,
        (Some(pem), false) => {
            let (roots, authorities) = trusted(CertificateDer::pem_slice_iter(pem).flatten().collect());
            if roots.is_empty() {
                return Err(TlsError::InvalidAuthority);
            }
            Some((roots, authorities))
        }
        (None, false) => Some(trusted(rustls_native_certs::load_native_certs().certs)),
    };
    let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Protocol)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((chain, key)) = &trust.identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(chain, key, &provider)?))))
}

fn trusted(certificates: Vec<CertificateDer<'static>>) -> (RootCertStore, trust::Authorities) {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    (roots, certificates.into_iter().collect())
}

/// Built here because rustls refuses certificates of X.509 version 1, which `openssl x509 -req` makes.
fn identity(chain: &[u8], key: &[u8], provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    let leaf = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
    let (_, leaf) = leaf.ok_or(TlsError::InvalidCertificate)?;

    let text = String::from_utf8_lossy(key);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(TlsError::EncryptedKey);
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::InvalidKey)?;
    // As in Go, the content decides the format, not the label of the PEM block.
    let key = PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key);
    let key = provider.key_provider.load_private_key(key).map_err(|_| TlsError::UnsupportedKey)?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.public_key().raw) {
        return Err(TlsError::KeyMismatch);
    }
    Ok(CertifiedKey::new(chain.clone(), key))
}

/// Like rustls' own verifier, but a server may present a certificate that is marked as a CA's.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts every certificate.
    trusted: Option<(RootCertStore, trust::Authorities)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some((roots, authorities)) = &self.trusted {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let shown = trust::Shown { certificate, intermediates, wanted: trust::Use::Server, now };
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)
                .or_else(|refused| authorities.reconsider(refused, shown, &self.algorithms))?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        trust::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        trust::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
