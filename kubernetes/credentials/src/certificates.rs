//! The cluster's certificate authorities, and the certificates that they issue.
//!
//! Only the authorities are on disk, under kubeadm's file names. All other certificates are issued at each start and
//! stay in memory, so none of them can expire unnoticed.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use api_client::BoxError;
use apiserver::{Identity, PeerCertificates};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use host::files;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData as _,
};
use rustls::pki_types::{
    CertificateDer,
    pem::{self, PemObject as _},
};
use sha2::{Digest as _, Sha256};
use time::{Duration, OffsetDateTime};
use x509_parser::{certificate::X509Certificate, error::X509Error};

const LIFETIME: Duration = Duration::days(3650);
/// Certificates are backdated, because the clocks of other machines may be behind.
const BACKDATE: Duration = Duration::days(1);

/// The API server as a client of kubelets.
pub const KUBELET_CLIENT_USER: &str = "kube-apiserver-kubelet-client";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] files::Error),
    #[error("{}: {error}", path.display())]
    Invalid { path: PathBuf, error: BoxError },
    #[error("{}: the certificate is valid from {from} on, but the clock says {now}: set the clock", path.display())]
    ClockBehind { path: PathBuf, from: OffsetDateTime, now: OffsetDateTime },
    #[error("certificate for {name:?}: {error}")]
    Issue { name: String, error: BoxError },
    #[error("{} is missing: restore it, or run `rudder replace-authority`", path.display())]
    KeyMissing { path: PathBuf },
}

#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error(transparent)]
    Pem(#[from] pem::Error),
    #[error(transparent)]
    X509(#[from] x509_parser::nom::Err<X509Error>),
}

/// The subject of a certificate that is to be issued.
#[derive(Debug, Clone, Default)]
pub struct Subject<'a> {
    pub user: &'a str,
    pub groups: &'a [&'a str],
    /// The names and addresses of a serving certificate. Without any, it is a client certificate.
    pub hosts: &'a [String],
}

/// The keys that every server keeps.
pub struct Keys {
    pub authority: Arc<Authority>,
    /// Signs the API server's client certificate for aggregated API servers.
    pub front_proxy: Authority,
    /// The key (PEM) that signs service account tokens.
    pub service_accounts: String,
}

impl Keys {
    /// Reads the keys, and generates those that are missing.
    pub fn open(pki: &Path) -> Result<Self, Error> {
        Ok(Self {
            authority: Arc::new(Authority::open(pki, "ca", "kubernetes")?),
            front_proxy: Authority::open(pki, "front-proxy-ca", "front-proxy-ca")?,
            service_accounts: key_pair(&pki.join("sa.key"))?.serialize_pem(),
        })
    }
}

pub struct Authority {
    issuer: pki::Issuer,
    key: String,
    /// The first certificate is this key's. During a rotation the other authority follows.
    certificate: String,
    /// The certificates with which earlier authorities have signed their successors, newest first.
    cross: String,
}

impl Authority {
    /// Reads `<name>.crt` and `<name>.key` in `directory`, or generates them. After half of its lifetime the authority
    /// is renewed with the same key, so the certificates that it has signed stay valid.
    pub fn open(directory: &Path, name: &str, common_name: &str) -> Result<Self, Error> {
        let key_path = directory.join(format!("{name}.key"));
        let path = directory.join(format!("{name}.crt"));
        let cross = files::read_if_exists(&directory.join(format!("{name}-cross.crt")))?.unwrap_or_default();
        let mut common_name = common_name.to_owned();
        let load = |certificate: String, key: String| {
            let issuer = pki::Issuer::new(&certificate, &key).map_err(|error| invalid(&path, error))?;
            Ok(Self { issuer, key, certificate, cross: cross.clone() })
        };
        let now = OffsetDateTime::now_utc();
        if let Some(certificate) = files::read_if_exists(&path)? {
            let key = files::read_if_exists(&key_path)?.ok_or_else(|| Error::KeyMissing { path: key_path.clone() })?;
            let (from, until) = validity(&certificate).map_err(|error| invalid(&path, error))?;
            if now < from {
                return Err(Error::ClockBehind { path, from, now });
            }
            let found = load(certificate, key)?;
            match generated_name(&found.certificate, &common_name) {
                Some(name) if until - now <= LIFETIME / 2 => common_name = name,
                _ => return Ok(found),
            }
        }
        let key = key_pair(&key_path)?;
        let params = authority_params(&common_name);
        let certificate = params.self_signed(&key).map_err(|error| issue_error(&common_name, error))?.pem();
        files::write(&path, &certificate, 0o644)?;
        load(certificate, key.serialize_pem())
    }

    pub fn cross_certificates(&self) -> &str {
        &self.cross
    }

    /// Returns the certificates (PEM) to trust. The first one is the signer's.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the private key as PEM, for the controller that signs CertificateSigningRequests.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Issues a certificate that stays in memory, and so may last as long as the authority.
    pub fn issue(&self, subject: &Subject<'_>) -> Result<Identity, Error> {
        self.issue_for(subject, LIFETIME)
    }

    pub fn issue_for(&self, subject: &Subject<'_>, lifetime: Duration) -> Result<Identity, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| issue_error(subject.user, error))?;
        let mut alt_names = pki::AltNames::default();
        for host in subject.hosts {
            match host.parse::<IpAddr>() {
                Ok(address) => alt_names.addresses.push(address),
                Err(_) => alt_names.dns_names.push(host.clone()),
            }
        }
        let purpose = if subject.hosts.is_empty() { "client auth" } else { "server auth" };
        let now = OffsetDateTime::now_utc();
        let certificate = self.issuer.issue(&pki::Template {
            subject: &pki::Subject::user(subject.user, subject.groups),
            alt_names: &alt_names,
            public_key: &key.subject_public_key_info(),
            usages: &["digital signature", "key encipherment", purpose],
            not_before: now - BACKDATE,
            not_after: now + lifetime,
        });
        let certificate = certificate.map_err(|error| issue_error(subject.user, error))?;
        Ok(Identity { certificates: (certificate + &self.cross).into_bytes(), key: key.serialize_pem().into_bytes() })
    }

    /// Issues the certificate that a loopback request carries in place of a TLS client certificate.
    pub fn peer_certificates(&self, user: &str, groups: &[&str]) -> Result<PeerCertificates, Error> {
        let identity = self.issue(&Subject { user, groups, hosts: &[] })?;
        let chain = CertificateDer::pem_slice_iter(&identity.certificates).collect::<Result<Vec<_>, _>>();
        Ok(PeerCertificates(Arc::from(chain.map_err(|error| issue_error(user, error))?)))
    }
}

pub(crate) fn authority_params(common_name: &str) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];
    (params.not_before, params.not_after) = (now - BACKDATE, now + LIFETIME);
    params
}

fn issue_error(name: &str, error: impl Into<BoxError>) -> Error {
    Error::Issue { name: name.to_owned(), error: error.into() }
}

fn invalid(path: &Path, error: impl Into<BoxError>) -> Error {
    Error::Invalid { path: path.to_owned(), error: error.into() }
}

/// Reads the private key in this file, or generates it.
fn key_pair(path: &Path) -> Result<KeyPair, Error> {
    if let Some(text) = files::read_if_exists(path)? {
        return KeyPair::from_pem(&text).map_err(|error| invalid(path, error));
    }
    let name = path.display().to_string();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| issue_error(&name, error))?;
    files::write(path, &key.serialize_pem(), 0o600)?;
    Ok(key)
}

/// Returns the first and the last moment at which a certificate (PEM) is valid.
pub fn validity(pem: &str) -> Result<(OffsetDateTime, OffsetDateTime), ParseError> {
    let der = der(pem)?;
    let certificate = parse(&der)?;
    let validity = certificate.validity();
    Ok((validity.not_before.to_datetime(), validity.not_after.to_datetime()))
}

/// Returns the subject of a certificate (PEM).
pub fn subject(pem: &str) -> Option<pki::Subject> {
    pki::Subject::from_der(parse(&der(pem).ok()?).ok()?.subject().as_raw()).ok()
}

/// Returns the SHA-256 of a certificate's (PEM) public key, as in kubeadm's `--discovery-token-ca-cert-hash`.
pub fn pem_fingerprint(pem: &str) -> Result<String, ParseError> {
    fingerprint(&der(pem)?)
}

pub fn fingerprint(certificate: &CertificateDer<'_>) -> Result<String, ParseError> {
    Ok(Sha256::digest(parse(certificate)?.public_key().raw).iter().map(|byte| format!("{byte:02x}")).collect())
}

pub fn der(pem: &str) -> Result<CertificateDer<'static>, ParseError> {
    Ok(CertificateDer::from_pem_slice(pem.as_bytes())?)
}

pub fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, ParseError> {
    Ok(x509_parser::parse_x509_certificate(der)?.1)
}

/// Returns the common name of an authority that Rudder generated, which after a rotation has a suffix. One that the
/// administrator supplied, or that is being rotated, is not renewed.
fn generated_name(pem: &str, common_name: &str) -> Option<String> {
    let der = der(pem).ok().filter(|_| pem_blocks(pem).len() == 1)?;
    let certificate = parse(&der).ok().filter(|certificate| certificate.subject() == certificate.issuer())?;
    let name = certificate.subject().to_string().strip_prefix("CN=")?.to_owned();
    (name.split('@').next() == Some(common_name)).then_some(name)
}

/// Splits a text into its certificates (PEM).
pub fn pem_blocks(text: &str) -> Vec<String> {
    CertificateDer::pem_slice_iter(text.as_bytes()).flatten().map(|der| pem(&der)).collect()
}

pub fn pem(certificate: &CertificateDer<'_>) -> String {
    let lines: String = certificate.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Whether two bundles (PEM) have an authority in common, as those of one cluster do during a rotation.
pub fn share_a_key(one: &str, other: &str) -> bool {
    let keys = |bundle| pem_blocks(bundle).iter().filter_map(|pem| pem_fingerprint(pem).ok()).collect::<Vec<_>>();
    let others = keys(other);
    keys(one).iter().any(|key| others.contains(key))
}

/// Whether the key of the first certificate in `issuer` has signed the first one in `certificate`.
pub fn is_signed_by(certificate: &str, issuer: &str) -> bool {
    let (Ok(certificate), Ok(issuer)) = (der(certificate), der(issuer)) else { return false };
    let (Ok(certificate), Ok(issuer)) = (parse(&certificate), parse(&issuer)) else { return false };
    certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_authority_is_generated_once() {
        let directory = tempfile::tempdir().unwrap();
        let first = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let second = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        assert_eq!(first.certificate(), second.certificate());
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &fs::metadata(directory.path().join("ca.key")).unwrap().permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
        let hosts = ["kubernetes.default".to_owned(), "10.96.0.1".to_owned()];
        let identity = first.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts }).unwrap();
        let (_, until) = validity(std::str::from_utf8(&identity.certificates).unwrap()).unwrap();
        assert!(until > OffsetDateTime::now_utc() + LIFETIME / 2);
    }

    #[test]
    fn a_certificate_without_its_key_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        Authority::open(directory.path(), "ca", "kubernetes").unwrap();
        let open = || Authority::open(directory.path(), "ca", "kubernetes").err().unwrap().to_string();
        fs::remove_file(directory.path().join("ca.key")).unwrap();
        assert!(open().contains("ca.key is missing"), "{}", open());
        key_pair(&directory.path().join("ca.key")).unwrap();
        assert!(open().contains("ca.crt"), "{}", open());
    }

    #[test]
    fn a_broken_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("ca.key"), "no key").unwrap();
        let error = Authority::open(directory.path(), "ca", "kubernetes").err().unwrap().to_string();
        assert!(error.contains("ca.key"), "{error}");
    }
}
