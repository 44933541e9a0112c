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
use rsa::{
    pkcs8::{EncodePrivateKey as _, LineEnding},
    sha2::digest::common::getrandom::SysRng,
};
use rustls::pki_types::{
    CertificateDer,
    pem::{self, PemObject as _},
};
use sha2::{Digest as _, Sha256};
use time::{Duration, OffsetDateTime};
use x509_parser::{certificate::X509Certificate, error::X509Error, oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME};

use crate::validity::{self, LIFETIME, Period};

/// The API server as a client of kubelets.
pub const KUBELET_CLIENT_USER: &str = "kube-apiserver-kubelet-client";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] files::Error),
    #[error("{}: {error}", path.display())]
    Invalid { path: PathBuf, error: BoxError },
    #[error("the CA expired at {until}, and the clock says {now}: set the clock, or run `rudder replace-authority`")]
    Expired { until: OffsetDateTime, now: OffsetDateTime },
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
            service_accounts: token_key(&pki.join("sa.key"))?,
        })
    }
}

pub struct Authority {
    issuer: pki::Issuer,
    period: Period,
    key: String,
    /// The first certificate is this key's. During a rotation the other authority follows.
    certificate: String,
    /// The certificates with which earlier authorities have signed their successors, newest first.
    cross: String,
}

impl Authority {
    /// Reads `<name>.crt` and `<name>.key` in `directory`, or generates them. After half of its lifetime an authority
    /// that Rudder generated is renewed with the same key, so the certificates that it has signed stay valid.
    pub fn open(directory: &Path, name: &str, common_name: &str) -> Result<Self, Error> {
        Self::open_at(directory, name, common_name, OffsetDateTime::now_utc())
    }

    pub(crate) fn open_at(directory: &Path, name: &str, common_name: &str, now: OffsetDateTime) -> Result<Self, Error> {
        let key_path = directory.join(format!("{name}.key"));
        let path = directory.join(format!("{name}.crt"));
        let cross = files::read_if_exists(&directory.join(format!("{name}-cross.crt")))?.unwrap_or_default();
        let load = |certificate: String, key: String| {
            let period = validity(&certificate).map_err(|error| invalid(&path, error))?;
            let issuer = pki::Issuer::new(&certificate, &key).map_err(|error| invalid(&path, error))?;
            Ok(Self { issuer, period, key, certificate, cross: cross.clone() })
        };
        let generate = |common_name: &str, period: Period| {
            let key = key_pair(&key_path)?;
            let signed = authority_params(common_name, period).self_signed(&key);
            let certificate = signed.map_err(|error| issue_error(common_name, error))?.pem();
            files::write(&path, &certificate, 0o644)?;
            load(certificate, key.serialize_pem())
        };
        let Some(certificate) = files::read_if_exists(&path)? else {
            return generate(common_name, validity::of_new_authority(now));
        };
        let key = files::read_if_exists(&key_path)?.ok_or_else(|| Error::KeyMissing { path: key_path.clone() })?;
        let found: Self = load(certificate, key)?;
        if now < found.period.0 {
            tracing::warn!(path = %path.display(), "the clock says {now}, which is before the CA's creation");
        }
        let renewal = validity::of_renewed_authority(found.period, now);
        let Some((period, name)) = renewal.zip(generated_name(&found.certificate, common_name)) else {
            return Ok(found);
        };
        generate(&name, period).or_else(|error: Error| {
            tracing::warn!(%error, "the CA cannot be renewed at this start");
            Ok(found)
        })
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
        self.issue_at(subject, None, OffsetDateTime::now_utc())
    }

    pub fn issue_for(&self, subject: &Subject<'_>, lifetime: Duration) -> Result<Identity, Error> {
        self.issue_at(subject, Some(lifetime), OffsetDateTime::now_utc())
    }

    pub(crate) fn issue_at(
        &self,
        subject: &Subject<'_>,
        lifetime: Option<Duration>,
        now: OffsetDateTime,
    ) -> Result<Identity, Error> {
        if self.period.1 <= now {
            return Err(Error::Expired { until: self.period.1, now });
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| issue_error(subject.user, error))?;
        let mut alt_names = pki::AltNames::default();
        for host in subject.hosts {
            match host.parse::<IpAddr>() {
                Ok(address) => alt_names.addresses.push(address),
                Err(_) => alt_names.dns_names.push(host.clone()),
            }
        }
        let purpose = if subject.hosts.is_empty() { "client auth" } else { "server auth" };
        let (not_before, not_after) = validity::of_issued(self.period, lifetime, now);
        let certificate = self.issuer.issue(&pki::Template {
            subject: &pki::Subject::user(subject.user, subject.groups),
            alt_names: &alt_names,
            public_key: &key.subject_public_key_info(),
            usages: &["digital signature", "key encipherment", purpose],
            not_before,
            not_after,
        });
        let certificate = certificate.map_err(|error| issue_error(subject.user, error))?;
        Ok(Identity { certificates: (certificate + &self.cross).into_bytes(), key: key.serialize_pem().into_bytes() })
    }

    /// Whether a certificate (PEM) needs no renewal yet.
    pub(crate) fn is_current(&self, certificate: &str, lifetime: Option<Duration>, now: OffsetDateTime) -> bool {
        let new = validity::of_issued(self.period, lifetime, now);
        validity(certificate).is_ok_and(|period| validity::is_current(period, new, now))
    }

    /// Writes a certificate and its key into one file, so that they are replaced together. A file that has a current
    /// one for this subject stays, so a start on a full disk does not fail here.
    pub fn ensure_identity(&self, path: &Path, subject: &Subject<'_>) -> Result<(), Error> {
        let Identity { certificates, key } = self.issue(subject)?;
        let new = String::from_utf8_lossy(&[certificates, key].concat()).into_owned();
        // A file that cannot be read is replaced like one that is outdated.
        let old = std::fs::read_to_string(path).unwrap_or_default();
        let has_its_key = pki::Issuer::new(&old, &old).is_ok();
        let is_same = has_its_key && names(&old) == names(&new) && pem_blocks(&old)[1..] == pem_blocks(&new)[1..];
        if is_same && is_signed_by(&old, &self.certificate) && self.is_current(&old, None, OffsetDateTime::now_utc()) {
            return Ok(());
        }
        Ok(files::write(path, &new, 0o600)?)
    }

    /// Issues the certificate that a loopback request carries in place of a TLS client certificate.
    pub fn peer_certificates(&self, user: &str, groups: &[&str]) -> Result<PeerCertificates, Error> {
        let identity = self.issue(&Subject { user, groups, hosts: &[] })?;
        let chain = CertificateDer::pem_slice_iter(&identity.certificates).collect::<Result<Vec<_>, _>>();
        Ok(PeerCertificates(Arc::from(chain.map_err(|error| issue_error(user, error))?)))
    }
}

pub(crate) fn authority_params(common_name: &str, period: Period) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];
    (params.not_before, params.not_after) = period;
    params
}

fn issue_error(name: &str, error: impl Into<BoxError>) -> Error {
    Error::Issue { name: name.to_owned(), error: error.into() }
}

fn invalid(path: &Path, error: impl Into<BoxError>) -> Error {
    Error::Invalid { path: path.to_owned(), error: error.into() }
}

/// Reads the service account key (PEM) in any form that the API server takes, or generates it.
fn token_key(path: &Path) -> Result<String, Error> {
    let Some(text) = files::read_if_exists(path)? else {
        let key = new_token_key().map_err(|error| invalid(path, error))?;
        files::write(path, &key, 0o600)?;
        return Ok(key);
    };
    jwt::Signer::from_pem(text.as_bytes()).map_err(|error| invalid(path, error))?;
    Ok(text)
}

/// RSA, because some verifiers take only RS256.
pub(crate) fn new_token_key() -> anyhow::Result<String> {
    let key = rsa::PrivateKey::new(&mut SysRng, 2048)?;
    Ok(key.to_pkcs8_pem(LineEnding::LF)?.as_str().to_owned())
}

/// Spares a throwaway cluster the search for RSA primes in [`Keys::open`].
pub fn ensure_ecdsa_token_key(pki: &Path) -> Result<(), Error> {
    key_pair(&pki.join("sa.key")).map(drop)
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
    Ok(hex::encode(Sha256::digest(parse(certificate)?.public_key().raw)))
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
    // kubeadm's authorities have the same names. In Rudder's, the serial number is a hash of the public key, without
    // its highest bit and any leading zeros.
    let hash = Sha256::digest(&certificate.public_key().subject_public_key.data);
    let period = certificate.validity();
    let is_generated = certificate.raw_serial().ends_with(&hash[8..20])
        && period.not_after.to_datetime() - period.not_before.to_datetime() >= LIFETIME;
    (is_generated && name.split('@').next() == Some(common_name)).then_some(name)
}

/// The subject and the alternative names of a certificate (PEM), as they are encoded.
fn names(pem: &str) -> Option<Vec<u8>> {
    let der = der(pem).ok()?;
    let certificate = parse(&der).ok()?;
    let alt_names = certificate.get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME).ok()?;
    Some([certificate.subject().as_raw(), alt_names.map_or(&[][..], |extension| extension.value)].concat())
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
    let others = fingerprints(other);
    fingerprints(one).iter().any(|key| others.contains(key))
}

pub(crate) fn fingerprints(bundle: &str) -> Vec<String> {
    pem_blocks(bundle).iter().filter_map(|pem| pem_fingerprint(pem).ok()).collect()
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

    #[test]
    fn only_an_authority_that_rudder_generated_is_renewed() {
        let now = OffsetDateTime::now_utc();
        let day = Duration::days(1);
        // The last two are what an earlier release has left, with a right clock and with one that was six years ahead.
        for (serial, period, is_renewed) in [
            (Some(7_u64), (now - day, now + day * 1095), false),
            (Some(7), (now - day * 3000, now + day * 651), false),
            (Some(7), (now + day, now + day * 3652), false),
            (None, (now - day, now + day * 1095), false),
            (None, (now - day * 3000, now + day * 651), true),
            (None, (now + day * 2200, now + day * 5851), true),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let mut params = authority_params("kubernetes", period);
            params.serial_number = serial.map(Into::into);
            let before = params.self_signed(&key_pair(&directory.path().join("ca.key")).unwrap()).unwrap().pem();
            fs::write(directory.path().join("ca.crt"), &before).unwrap();
            let authority = Authority::open(directory.path(), "ca", "kubernetes").unwrap();
            let after = fs::read_to_string(directory.path().join("ca.crt")).unwrap();
            assert_eq!(after != before, is_renewed, "{serial:?} {period:?}");
            assert!(after == authority.certificate() && share_a_key(&before, &after));
            let (from, until) = validity(&after).unwrap();
            assert!(!is_renewed || from < now && until > now + LIFETIME / 2);
            let late = authority.issue_at(&Subject::default(), None, until + day).err().unwrap();
            assert!(late.to_string().contains("set the clock"), "{late}");
        }
    }

    #[test]
    fn an_identity_is_written_only_when_it_would_differ() {
        let directory = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| Authority::open(directory.path(), name, "store").unwrap());
        let path = directory.path().join("server.pem");
        let is_written = |authority: &Authority, host: &str| {
            let before = fs::read_to_string(&path).ok();
            authority.ensure_identity(&path, &Subject { user: "store", groups: &[], hosts: &[host.into()] }).unwrap();
            fs::read_to_string(&path).ok() != before
        };
        assert!(is_written(&one, "localhost") && !is_written(&one, "localhost"));
        assert!(is_written(&one, "10.0.0.1") && !is_written(&one, "10.0.0.1"));
        assert!(is_written(&other, "10.0.0.1") && !is_written(&other, "10.0.0.1"));
        let without_key = pem_blocks(&fs::read_to_string(&path).unwrap()).concat();
        for damaged in [without_key.as_str(), ""] {
            fs::write(&path, damaged).unwrap();
            assert!(is_written(&other, "10.0.0.1"));
        }
    }

    #[test]
    fn kubeadms_token_key_is_read_and_a_damaged_one_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let pkcs1 = include_str!("../../../components/apiserver/src/authentication/testdata/rsa.pem");
        fs::write(directory.path().join("sa.key"), pkcs1).unwrap();
        assert_eq!(Keys::open(directory.path()).unwrap().service_accounts, pkcs1);
        fs::write(directory.path().join("sa.key"), "").unwrap();
        assert!(Keys::open(directory.path()).err().unwrap().to_string().contains("sa.key"));
    }
}
