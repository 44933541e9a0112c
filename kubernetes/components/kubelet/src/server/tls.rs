//! The server's TLS configuration: its serving certificate, and the CA for client certificates.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{fs, io, net::IpAddr, path::Path, sync::Arc, time::Duration};

use host::tree::at;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, SanType};
use rustls::{
    ServerConfig,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
    server::{NoServerSessionStorage, VerifierBuilderError},
    version::{TLS12, TLS13},
};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tracing::warn;

use crate::{
    Error, Options,
    certificate::{self, Purpose},
    host::Host,
};

/// How often the certificate files are read again.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum TlsError {
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("{0}")]
    Generate(#[from] rcgen::Error),
    #[error("the serving certificate (tlsCertFile): {0}")]
    Certificate(#[source] pem::Error),
    #[error("its key (tlsPrivateKeyFile): {0}")]
    Key(#[source] pem::Error),
    #[error("the CA of clients (clientCAFile): {0}")]
    ClientCaPem(#[source] pem::Error),
    #[error("the CA of clients (clientCAFile): {0}")]
    ClientCa(#[from] VerifierBuilderError),
    #[error("{0}")]
    Config(#[from] rustls::Error),
}

/// The certificates and the key, in PEM.
#[derive(Clone, PartialEq, Eq)]
struct Material {
    chain: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
}

impl Material {
    /// `fallback` is the certificate to use if none is configured.
    fn read(options: &Options, fallback: Option<&(Vec<u8>, Vec<u8>)>) -> Result<Self, TlsError> {
        let read = |path: &Path| fs::read(path).map_err(at(path));
        let (chain, key) = match (&options.tls.identity_files, options.server_identity.as_ref().or(fallback)) {
            (Some((chain, key)), _) => (read(chain)?, read(key)?),
            (None, Some(identity)) => identity.clone(),
            (None, None) => read(&Purpose::Server.file(options)).map(|both| (both.clone(), both))?,
        };
        let client_ca = options.tls.client_ca_file.as_deref().map(read).transpose()?;
        Ok(Self { chain, key, client_ca: client_ca.or_else(|| options.client_ca.clone()) })
    }
}

/// Fails at startup for settings with which the server could never run.
pub fn check(options: &Options) -> Result<(), Error> {
    let checked = || config(options, &Material::read(options, Some(&generate_self_signed(&options.node_name, &[])?))?);
    if options.port == 0 { Ok(()) } else { checked().map(drop).map_err(|error| Error::Tls(error.to_string())) }
}

/// Keeps `current` up to date with the files and with the cluster's certificates. Open connections are not affected.
pub async fn reload(host: &Host, current: watch::Sender<Option<TlsAcceptor>>) {
    let options = &host.options;
    let addresses: Vec<IpAddr> = host.node_addresses.iter().filter_map(|address| address.parse().ok()).collect();
    let from_cluster = options.server_identity.is_none() && options.server_bootstrap;
    let self_signed = if from_cluster { None } else { generate_self_signed(&options.node_name, &addresses).ok() };
    let file = Purpose::Server.file(options);
    let mut loaded = None;
    let mut logged = String::new();
    let (issued, mut issuances) = watch::channel(());
    let request = async {
        if !certificate::is_valid(&file) || !certificate::names_exactly(&file, &options.node_name, &addresses) {
            // An approver compares the request with the addresses in the Node's status.
            let _ = host.node.clone().wait_for(Option::is_some).await.map(drop);
            certificate::get(&host.client, options, Purpose::Server, &addresses, &|| issued.send_replace(())).await;
        }
        loop {
            issued.send_replace(());
            certificate::renewed(&host.client, options, Purpose::Server, &addresses).await;
        }
    };
    let reload = async {
        loop {
            let mut load = || {
                let material = Material::read(options, self_signed.as_ref())?;
                if loaded.as_ref() != Some(&material) {
                    current.send_replace(Some(Arc::new(config(options, &material)?).into()));
                    loaded = Some(material);
                }
                Ok::<_, TlsError>(())
            };
            if !from_cluster || file.exists() {
                let error = load().err().map(|error| error.to_string()).unwrap_or_default();
                if !error.is_empty() && error != logged {
                    warn!(error, "failed to load the server's certificates");
                }
                logged = error;
            }
            let _ = tokio::time::timeout(RELOAD_PERIOD, issuances.changed()).await;
        }
    };
    tokio::select! {
        () = request, if from_cluster => {}
        () = reload => {}
    }
}

fn config(options: &Options, material: &Material) -> Result<ServerConfig, TlsError> {
    let chain = CertificateDer::pem_slice_iter(&material.chain).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(TlsError::Certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&material.key).map_err(TlsError::Key)?;
    let provider = Arc::new(options.tls.provider());
    let versions: &[_] = if options.tls.only_tls13 { &[&TLS13] } else { &[&TLS13, &TLS12] };
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
    let builder = match &material.client_ca {
        Some(authorities) => {
            let authorities = CertificateDer::pem_slice_iter(authorities).collect::<Result<Vec<_>, _>>();
            let verifier = trust::ClientVerifier::new(authorities.map_err(TlsError::ClientCaPem)?)?;
            // A client without a certificate may still have a token.
            builder.with_client_cert_verifier(Arc::new(verifier.optional()))
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(trust::identity(chain, key)?);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip the verification of the client's chain, which may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Generates a self-signed certificate, as upstream does. The API server does not verify it unless it is configured to.
fn generate_self_signed(name: &str, addresses: &[IpAddr]) -> Result<(Vec<u8>, Vec<u8>), TlsError> {
    let mut params = CertificateParams::new(vec![name.to_owned()])?;
    params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("{name}@{}", crate::time::Time::now().0 / 1_000_000_000));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem().into_bytes(), key.serialize_pem().into_bytes()))
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
    use tokio_rustls::TlsConnector;

    use super::*;

    async fn connects(flag: &str, version: &'static SupportedProtocolVersion) -> bool {
        let options = Options::from_flags(&flags::Flags::read(&crate::FLAGS, [flag.to_owned()]).unwrap()).unwrap();
        let material = Material::read(&options, Some(&generate_self_signed("node", &[]).unwrap())).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&material.chain).unwrap()).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let client =
            client.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots).with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let server = TlsAcceptor::from(Arc::new(config(&options, &material).unwrap())).accept(far);
        tokio::join!(TlsConnector::from(Arc::new(client)).connect("node".try_into().unwrap(), near), server).0.is_ok()
    }

    #[tokio::test]
    async fn versions_and_cipher_suites_are_restricted() {
        assert!(connects("--tls-min-version=VersionTLS12", &TLS12).await);
        assert!(!connects("--tls-min-version=VersionTLS13", &TLS12).await);
        assert!(connects("--tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", &TLS12).await);
        // The certificate's key is not RSA.
        let rsa = "--tls-cipher-suites=TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";
        assert_eq!((connects(rsa, &TLS12).await, connects(rsa, &TLS13).await), (false, true));
        assert!(connects("--tls-cipher-suites=TLS_AES_128_GCM_SHA256", &TLS13).await);
    }

    #[test]
    fn unusable_certificates_stop_the_start() {
        let error = check(&Options { client_ca: Some(b"text".into()), ..Options::default() }).unwrap_err();
        assert!(error.to_string().contains("clientCAFile"), "{error}");
    }
}
