//! The TLS serving configuration: SNI certificates, cipher suites and client certificates.

use std::{collections::HashMap, sync::Arc};

use rustls::{
    DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use trust::{verify_tls12_signature, verify_tls13_signature};
use x509_parser::extensions::GeneralName;

use super::Error;
use crate::{config::Config, transport::Identity};

/// Builds the serving configuration; `None` if the server has no listener.
pub fn serving(config: &Config) -> Result<Option<Arc<ServerConfig>>, Error> {
    if config.listen.is_none() {
        return Ok(None);
    }
    let provider = Arc::new(provider(&config.cipher_suites, &config.curves)?);
    let default = config.serving.as_ref().ok_or_else(|| tls_error("there is none to show to clients"))?;
    let mut resolver = SniResolver { default: certified(default)?, named: HashMap::new() };
    for (identity, names) in &config.serving_by_name {
        let key = certified(identity)?;
        for name in if names.is_empty() { dns_names(&key)? } else { names.clone() } {
            resolver.named.entry(name.to_ascii_lowercase()).or_insert_with(|| key.clone());
        }
    }
    let versions: &[_] = if config.needs_tls13 { &[&TLS13] } else { rustls::DEFAULT_VERSIONS };
    let mut tls = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(tls_error)?
        .with_client_cert_verifier(Arc::new(AnyClientCert(provider, ca_subjects(config))))
        .with_cert_resolver(Arc::new(resolver));
    tls.alpn_protocols =
        config.offers_http2.then(|| b"h2".to_vec()).into_iter().chain([b"http/1.1".to_vec()]).collect();
    Ok(Some(Arc::new(tls)))
}

/// The subjects of the accepted CAs. A client with several certificates uses them to choose one.
fn ca_subjects(config: &Config) -> Vec<DistinguishedName> {
    let files = config.client_ca.iter().chain(config.front_proxy.iter().map(|proxy| &proxy.ca));
    let subject = |der: CertificateDer<'_>| {
        x509_parser::parse_x509_certificate(&der).ok().map(|(_, read)| read.subject().as_raw().to_vec().into())
    };
    files.flat_map(|pem| CertificateDer::pem_slice_iter(pem).flatten()).filter_map(subject).collect()
}

pub fn tls_error(error: impl std::fmt::Display) -> Error {
    Error::Tls(error.to_string())
}

fn certified(identity: &Identity) -> Result<Arc<CertifiedKey>, Error> {
    let chain = CertificateDer::pem_slice_iter(&identity.certificates).collect::<Result<_, _>>().map_err(tls_error)?;
    let key = PrivateKeyDer::from_pem_slice(&identity.key).map_err(tls_error)?;
    trust::certified_key(chain, key).map(Arc::new).map_err(tls_error)
}

fn dns_names(key: &CertifiedKey) -> Result<Vec<String>, Error> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(key.end_entity_cert().map_err(tls_error)?).map_err(tls_error)?;
    let names =
        parsed.subject_alternative_name().map_err(tls_error)?.into_iter().flat_map(|all| &all.value.general_names);
    Ok(names
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some((*name).to_owned()) } else { None })
        .collect())
}

#[derive(Debug)]
struct SniResolver {
    default: Arc<CertifiedKey>,
    /// SNI certificates by host name: `api.example` or `*.example`.
    named: HashMap<String, Arc<CertifiedKey>>,
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or("");
        let by_wildcard = || self.named.get(&format!("*.{}", name.split_once('.')?.1));
        Some(self.named.get(name).or_else(by_wildcard).unwrap_or(&self.default).clone())
    }
}

/// A provider limited to the `allowed` suites and the `curves`. As in Go, TLS 1.3 suites cannot be disabled.
fn provider(allowed: &[String], curves: &[u16]) -> Result<CryptoProvider, Error> {
    if let Some(name) = allowed.iter().find(|name| !name.starts_with("TLS_")) {
        return Err(Error::Tls(format!("Cipher suite {name} not supported or doesn't exist")));
    }
    let mut provider = trust::provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or("");
        // Go also accepts the ChaCha20 suite names without the hash suffix.
        let matches_name = |wanted: &String| name == wanted || name.strip_suffix("_SHA256") == Some(wanted);
        allowed.is_empty() || suite.tls13().is_some() || allowed.iter().any(matches_name)
    });
    provider.kx_groups.retain(|group| curves.is_empty() || curves.contains(&group.name().into()));
    if provider.kx_groups.is_empty() {
        return Err(tls_error(format!("none of the curves {curves:?} is supported; 23, 24 and 29 are")));
    }
    Ok(provider)
}

/// Accepts any client certificate whose key the client holds. The authenticator verifies the chain later, so that a bad
/// certificate gets a 401 response instead of a failed handshake.
#[derive(Debug)]
struct AnyClientCert(Arc<CryptoProvider>, Vec<DistinguishedName>);

impl ClientCertVerifier for AnyClientCert {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.1
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
