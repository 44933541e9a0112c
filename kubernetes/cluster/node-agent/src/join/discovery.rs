//! Discovers the cluster's certificate authority from its fingerprint. The API server sends the authority in its
//! certificate chain, and is trusted only if that authority has signed its certificate.

use std::{collections::HashSet, net::Ipv6Addr, sync::Arc, time::Duration};

use anyhow::Context as _;
use credentials::certificates::{fingerprint, pem};
use http::Uri;
use parking_lot::Mutex;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use trust::{verify_tls12_signature, verify_tls13_signature};

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_PORT: u16 = 6443;

/// The URLs in the setting `server`, which has commas between its addresses. There is at least one, and none repeats.
pub fn server_urls(text: &str) -> anyhow::Result<Vec<String>> {
    let mut urls = Vec::new();
    for address in text.split(',') {
        let url = server_url(address.trim())?;
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    Ok(urls)
}

/// Completes an address that may lack the scheme or the port to the form `https://10.0.0.1:6443`.
fn server_url(text: &str) -> anyhow::Result<String> {
    let url = match text.parse::<Ipv6Addr>() {
        Ok(address) => format!("https://[{address}]"),
        Err(_) if text.contains("://") => text.to_owned(),
        Err(_) => format!("https://{text}"),
    };
    let uri: Uri = url.parse().with_context(|| format!("{text:?} is not an address"))?;
    let host = uri.host().with_context(|| format!("{text:?} is not an address"))?;
    Ok(format!("https://{host}:{}", uri.port_u16().unwrap_or(DEFAULT_PORT)))
}

/// Returns the certificate (PEM) of the authority with this fingerprint.
pub async fn authority(server: &str, fingerprint: &str) -> anyhow::Result<String> {
    let found = authorities(server, Some(fingerprint)).await?;
    found.into_iter().next().context("the API server sent no certificate authority")
}

/// Returns the certificates (PEM) of the authorities that have signed the server's. Anybody may have made them.
pub(super) async fn unverified_authorities(server: &str) -> anyhow::Result<Vec<String>> {
    authorities(server, None).await
}

async fn authorities(server: &str, fingerprint: Option<&str>) -> anyhow::Result<Vec<String>> {
    let uri: Uri = server.parse()?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let provider = Arc::new(trust::provider());
    let fingerprint = fingerprint.map(str::to_owned);
    let pinned = Arc::new(PinnedAuthority { fingerprint, provider, found: Mutex::default() });
    let config = ClientConfig::builder_with_provider(pinned.provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(pinned.clone())
        .with_no_client_auth();
    let handshake = async {
        let stream = trust::net::connect(&host, uri.port_u16().unwrap_or(DEFAULT_PORT)).await?;
        TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(host.clone())?, stream).await?;
        anyhow::Ok(())
    };
    timeout(TIMEOUT, handshake).await.with_context(|| server.to_owned())?.with_context(|| server.to_owned())?;
    Ok(pinned.found.lock().iter().map(pem).collect())
}

#[derive(Debug)]
struct PinnedAuthority {
    /// `None` takes every authority.
    fingerprint: Option<String>,
    provider: Arc<CryptoProvider>,
    found: Mutex<Vec<CertificateDer<'static>>>,
}

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut result = Err(Error::General("this is not the cluster that the token is for".into()));
        let mut seen = HashSet::new();
        // After a rotation, a cross certificate with the same key comes before the authority's own.
        for authority in intermediates.iter().rev() {
            let Ok(offered) = fingerprint(authority) else { continue };
            if self.fingerprint.as_ref().is_some_and(|pinned| *pinned != offered) || !seen.insert(offered) {
                continue;
            }
            let verifier = trust::ServerVerifier::new(vec![authority.clone().into_owned()]);
            let verified = verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now);
            if verified.is_ok() {
                self.found.lock().push(authority.clone().into_owned());
            }
            result = result.or(verified);
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use rustls::{
        ServerConfig,
        pki_types::{PrivateKeyDer, pem::PemObject as _},
    };
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use credentials::certificates::{Authority, Subject, der};

    #[test]
    fn scheme_and_port_are_optional() {
        for text in ["10.0.0.1", "10.0.0.1:6443", "https://10.0.0.1:6443/"] {
            assert_eq!(server_url(text).unwrap(), "https://10.0.0.1:6443");
        }
        for text in ["fd00::1", "[fd00::1]", "https://[fd00::1]:6443"] {
            assert_eq!(server_url(text).unwrap(), "https://[fd00::1]:6443");
        }
        assert!(server_url("a b").is_err());
        assert_eq!(server_urls("b, a:1,b:6443").unwrap(), ["https://b:6443", "https://a:1"]);
        assert!(server_urls("a,").is_err());
    }

    /// A server whose certificate is from `signer`, and which sends `offered` with it. Returns its URL too.
    pub async fn listen(signer: &Authority, offered: &Authority) -> (String, TcpListener, TlsAcceptor) {
        let hosts = ["127.0.0.1".to_owned()];
        let identity = signer.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts }).unwrap();
        let own = der(std::str::from_utf8(&identity.certificates).unwrap()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(&identity.key).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(trust::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own, der(offered.certificate()).unwrap()], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (format!("https://{}", listener.local_addr().unwrap()), listener, TlsAcceptor::from(Arc::new(config)))
    }

    #[tokio::test]
    async fn only_the_authority_in_the_token_is_trusted() {
        let directory = tempfile::tempdir().unwrap();
        let ours = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let other = Authority::open(directory.path(), "other", "kubernetes").unwrap();
        let serve = async |signer: &Authority| {
            // A man in the middle can send the real authority, but has no certificate that it signed.
            let (server, listener, acceptor) = listen(signer, &ours).await;
            tokio::spawn(async move {
                let (stream, _) = listener.accept().await.unwrap();
                let _ = acceptor.accept(stream).await;
            });
            server
        };
        let known = fingerprint(&der(ours.certificate()).unwrap()).unwrap();
        let found = authority(&serve(&ours).await, &known).await.unwrap();
        assert_eq!(der(&found).unwrap(), der(ours.certificate()).unwrap());
        assert!(authority(&serve(&other).await, &known).await.is_err());
        assert!(unverified_authorities(&serve(&other).await).await.is_err());
        let error = authority(&serve(&ours).await, &"0".repeat(64)).await.unwrap_err();
        assert!(format!("{error:#}").contains("not the cluster"), "{error:#}");
        assert!(!crate::join::retry::is_unanswered(&error));
    }
}
