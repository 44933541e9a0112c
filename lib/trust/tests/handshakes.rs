//! Handshakes with keys and certificates that OpenSSL made (`cases/generate`).

use std::{sync::Arc, time::Duration};

use rustls::{
    ClientConfig, ClientConnection, Connection, Error, InconsistentKeys, ServerConfig, ServerConnection,
    SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
    version::TLS13,
};
use trust::{ClientVerifier, ServerVerifier};

const ACCEPTED: [&str; 12] = [
    "p256-no-point",
    "p256-sec1-no-point",
    "p384-no-point",
    "p256-by-p256-sha512",
    "p384-by-p384-sha512",
    "p521-by-p521-sha512",
    "p521-sec1-by-p521-sha256",
    "ed25519-by-p521-sha384",
    "rsa4608",
    "rsa4608-pkcs1",
    "p256-by-rsa8448",
    "any-usage",
];

struct Case {
    key: PrivateKeyDer<'static>,
    certificate: CertificateDer<'static>,
    ca: CertificateDer<'static>,
}

impl Case {
    fn read(name: &str) -> Case {
        let pem = std::fs::read(format!("tests/cases/{name}.pem")).unwrap();
        let mut certificates = CertificateDer::pem_slice_iter(&pem).map(Result::unwrap);
        let key = PrivateKeyDer::from_pem_slice(&pem).unwrap();
        Case { key, certificate: certificates.next().unwrap(), ca: certificates.next().unwrap() }
    }

    fn identity(&self) -> Result<CertifiedKey, Error> {
        trust::certified_key(vec![self.certificate.clone()], self.key.clone_key())
    }

    fn serve(&self, version: &'static SupportedProtocolVersion) -> Result<(), Error> {
        handshake(self.identity()?, ServerVerifier::new(vec![self.ca.clone()]), version)
    }
}

#[derive(Debug)]
struct Year2096;

impl TimeProvider for Year2096 {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(4_000_000_000)))
    }
}

fn handshake(
    identity: CertifiedKey,
    verifier: ServerVerifier,
    version: &'static SupportedProtocolVersion,
) -> Result<(), Error> {
    let provider = Arc::new(trust::provider());
    let server = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[version])?;
    let server = server.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let client = ClientConfig::builder_with_details(provider, Arc::new(Year2096)).with_protocol_versions(&[version])?;
    let client = client.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    connect(client, server)
}

fn connect(client: ClientConfig, server: ServerConfig) -> Result<(), Error> {
    let client = ClientConnection::new(Arc::new(client), "host".try_into().unwrap())?;
    let mut ends: [Connection; 2] = [client.into(), ServerConnection::new(Arc::new(server))?.into()];
    while ends.iter().any(|end| end.is_handshaking()) {
        let mut flight = Vec::new();
        ends[0].write_tls(&mut flight).unwrap();
        let mut unread = flight.as_slice();
        while !unread.is_empty() {
            ends[1].read_tls(&mut unread).unwrap();
            ends[1].process_new_packets()?;
        }
        ends.reverse();
    }
    Ok(())
}

#[test]
fn the_keys_and_signatures_of_go_are_accepted() {
    for version in rustls::ALL_VERSIONS {
        assert_eq!(ACCEPTED.map(|name| (name, Case::read(name).serve(version))), ACCEPTED.map(|name| (name, Ok(()))));
        assert_eq!(
            handshake(Case::read("version-1").identity().unwrap(), ServerVerifier::any_certificate(), version),
            Ok(())
        );
    }
}

#[test]
fn a_wrong_signature_a_weak_one_and_another_usage_are_rejected() {
    let forged = ACCEPTED.map(|name| {
        let case = Case::read(name);
        let mut certificate = case.certificate.to_vec();
        *certificate.last_mut().unwrap() ^= 1;
        (name, Case { certificate: certificate.into(), ..case })
    });
    for (name, case) in forged.into_iter().chain(["sha1", "client-usage"].map(|name| (name, Case::read(name)))) {
        assert!(matches!(case.serve(&TLS13), Err(Error::InvalidCertificate(_))), "{name}");
    }
}

#[test]
fn the_refusal_of_a_weak_algorithm_names_it() {
    for (name, reason) in [("sha1", "SHA-1"), ("p256-by-rsa1024", "an RSA key of less than 2048 bits")] {
        let refused = Case::read(name).serve(&TLS13).unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}");
    }
}

#[test]
fn the_key_must_be_that_of_the_certificate() {
    for names in
        [["p521-by-p521-sha512", "p521-sec1-by-p521-sha256"], ["rsa4608", "rsa4608-pkcs1"], ["version-1", "sha1"]]
    {
        let [case, other] = names.map(Case::read);
        let stolen = CertifiedKey::new(vec![case.certificate.clone()], other.identity().unwrap().key);
        assert!(handshake(stolen, ServerVerifier::any_certificate(), &TLS13).is_err(), "{names:?}");
        assert_eq!(Case { key: other.key, ..case }.identity().err(), Some(InconsistentKeys::KeyMismatch.into()));
    }
}

fn admit(
    client: Option<CertifiedKey>,
    verifier: ClientVerifier,
    version: &'static SupportedProtocolVersion,
) -> Result<(), Error> {
    let own = Case::read("any-usage");
    let server = ServerConfig::builder_with_details(Arc::new(trust::provider()), Arc::new(Year2096))
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(trust::identity(vec![own.certificate], own.key)?);
    let builder = ServerVerifier::any_certificate().into_client();
    match client {
        Some(key) => connect(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))), server),
        None => connect(builder.with_no_client_auth(), server),
    }
}

#[test]
fn the_same_cases_hold_for_clients() {
    let trusting = |case: &Case| ClientVerifier::new(vec![case.ca.clone()]).unwrap();
    let [weak, old] = ["sha1", "version-1"].map(Case::read);
    for version in rustls::ALL_VERSIONS {
        for name in ACCEPTED.into_iter().chain(["version-1", "client-usage"]) {
            let case = Case::read(name);
            assert_eq!(admit(case.identity().ok(), trusting(&case), version), Ok(()), "{name}");
        }
        let stolen = CertifiedKey::new(vec![old.certificate.clone()], weak.identity().unwrap().key);
        for (client, trusted) in [(weak.identity().unwrap(), &weak), (old.identity().unwrap(), &weak), (stolen, &old)] {
            assert!(admit(Some(client), trusting(trusted).optional(), version).is_err());
        }
        assert_eq!(admit(None, trusting(&old), version), Err(Error::NoCertificatesPresented));
        assert_eq!(admit(None, trusting(&old).optional(), version), Ok(()));
    }
}
