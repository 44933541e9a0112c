//! The cluster's certificate authority, and whom it vouches for.
//!
//! Only the authority is kept on disk, under kubeadm's names. Everything else is issued at the start and lives in memory
//! as long as the process, so nothing expires while nobody looks.

use std::{
    fs,
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use apiserver::{Identity, PeerCertificates};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData as _,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use time::{Duration, OffsetDateTime};

/// The files in the `pki` directory of the first machine.
pub const FILES: [&str; 5] = ["ca.crt", "ca.key", "front-proxy-ca.crt", "front-proxy-ca.key", "sa.key"];

const LIFE: Duration = Duration::days(3650);
/// Clocks of other machines may be behind this one's.
const BEFORE: Duration = Duration::days(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: String },
    #[error("{}: the certificate is valid from {from} on, but the clock says {now}: set the clock", path.display())]
    ClockBehind { path: PathBuf, from: OffsetDateTime, now: OffsetDateTime },
    #[error("certificate for {name:?}: {error}")]
    Issue { name: String, error: api_client::BoxError },
    #[error("{} is missing: restore it, or run `rudder replace-authority`", path.display())]
    KeyMissing { path: PathBuf },
}

/// Whom a certificate is for.
#[derive(Debug, Clone, Default)]
pub struct Subject<'a> {
    pub user: &'a str,
    pub groups: &'a [&'a str],
    /// Names and addresses that it serves as; none: it is a client's.
    pub hosts: &'a [String],
}

/// The keys that the first machine keeps.
pub struct Keys {
    pub authority: Arc<Authority>,
    /// Signs the API server's client certificate for aggregated API servers.
    pub front_proxy: Authority,
    /// The key (PEM) that signs service account tokens.
    pub service_accounts: String,
}

impl Keys {
    /// Reads them, and creates those that are missing.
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
    certificate: String,
}

impl Authority {
    /// The authority in `<folder>/<name>.crt` and `.key`. Made if it is not there; renewed with the same key, so that
    /// what it has signed stays valid, when less than half of its life is left.
    pub fn open(folder: &Path, name: &str, common_name: &str) -> Result<Self, Error> {
        let key_path = folder.join(format!("{name}.key"));
        let path = folder.join(format!("{name}.crt"));
        let bad = |error: &dyn std::fmt::Display| Error::Unreadable { path: path.clone(), error: error.to_string() };
        let of = |certificate: String, key: String| {
            let issuer = pki::Issuer::new(&certificate, &key).map_err(|error| bad(&error))?;
            Ok(Self { issuer, key, certificate })
        };
        let now = OffsetDateTime::now_utc();
        if let Some(certificate) = read_if_there(&path)? {
            let key = read_if_there(&key_path)?.ok_or_else(|| Error::KeyMissing { path: key_path.clone() })?;
            let (from, until) = validity(&certificate).map_err(|error| bad(&error))?;
            if now < from {
                return Err(Error::ClockBehind { path, from, now });
            }
            let found = of(certificate, key)?;
            if until - now > LIFE / 2 || !is_ours(&found.certificate, common_name) {
                return Ok(found);
            }
        }
        let key = key_pair(&key_path)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];
        (params.not_before, params.not_after) = (now - BEFORE, now + LIFE);
        let certificate = params.self_signed(&key).map_err(|error| issue_error(common_name, error))?.pem();
        write(&path, &certificate, 0o644)?;
        of(certificate, key.serialize_pem())
    }

    /// PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// PEM, to sign certificate requests with.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// A certificate that stays in memory, and so may last as long as the authority.
    pub fn issue(&self, subject: &Subject<'_>) -> Result<Identity, Error> {
        self.issue_for(subject, LIFE)
    }

    pub fn issue_for(&self, subject: &Subject<'_>, life: Duration) -> Result<Identity, Error> {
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
            not_before: now - BEFORE,
            not_after: now + life,
        });
        let certificate = certificate.map_err(|error| issue_error(subject.user, error))?;
        Ok(Identity { certificates: certificate.into_bytes(), key: key.serialize_pem().into_bytes() })
    }

    /// What a part of this process shows the API server instead of a connection's certificate.
    pub fn inside(&self, user: &str, groups: &[&str]) -> Result<PeerCertificates, Error> {
        let identity = self.issue(&Subject { user, groups, hosts: &[] })?;
        let chain = CertificateDer::pem_slice_iter(&identity.certificates).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| Error::Unreadable { path: PathBuf::from(user), error: error.to_string() })?;
        Ok(PeerCertificates(Arc::from(chain)))
    }
}

fn issue_error(name: &str, error: impl Into<api_client::BoxError>) -> Error {
    Error::Issue { name: name.to_owned(), error: error.into() }
}

/// The private key in this file, made if it is not there.
pub fn key_pair(path: &Path) -> Result<KeyPair, Error> {
    if let Some(text) = read_if_there(path)? {
        return KeyPair::from_pem(&text)
            .map_err(|error| Error::Unreadable { path: path.to_owned(), error: error.to_string() });
    }
    let name = path.display().to_string();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| issue_error(&name, error))?;
    write(path, &key.serialize_pem(), 0o600)?;
    Ok(key)
}

pub fn read_if_there(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::File { path: path.to_owned(), error }),
    }
}

/// The whole file or the one before: it is written beside and renamed.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    let whole = || {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let beside = path.with_extension("new");
        let _ = fs::remove_file(&beside);
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        path.parent().map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
    };
    whole().map_err(|error| Error::File { path: path.to_owned(), error })
}

/// From when to when a certificate (PEM) is valid.
pub fn validity(pem: &str) -> Result<(OffsetDateTime, OffsetDateTime), String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| error.to_string())?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(|error| error.to_string())?;
    let validity = certificate.validity();
    Ok((validity.not_before.to_datetime(), validity.not_after.to_datetime()))
}

/// The subject of a certificate (PEM).
pub fn subject(pem: &str) -> Option<pki::Subject> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    pki::Subject::from_der(certificate.subject().as_raw()).ok()
}

/// Whether this program has made the authority: one that was brought along is renewed by whoever brought it.
fn is_ours(pem: &str, common_name: &str) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return false };
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(&der) else { return false };
    let names = |name: &x509_parser::x509::X509Name<'_>| name.to_string() == format!("CN={common_name}");
    names(certificate.subject()) && names(certificate.issuer())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_made_once() {
        let folder = tempfile::tempdir().unwrap();
        let first = Authority::open(folder.path(), "ca", "kubernetes").unwrap();
        let second = Authority::open(folder.path(), "ca", "kubernetes").unwrap();
        assert_eq!(first.certificate(), second.certificate());
        let mode =
            std::os::unix::fs::PermissionsExt::mode(&fs::metadata(folder.path().join("ca.key")).unwrap().permissions());
        assert_eq!(mode & 0o777, 0o600);
        let hosts = ["kubernetes.default".to_owned(), "10.96.0.1".to_owned()];
        let identity = first.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts }).unwrap();
        let (_, until) = validity(std::str::from_utf8(&identity.certificates).unwrap()).unwrap();
        assert!(until > OffsetDateTime::now_utc() + LIFE / 2);
    }

    #[test]
    fn a_certificate_without_its_key_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        Authority::open(folder.path(), "ca", "kubernetes").unwrap();
        let open = || Authority::open(folder.path(), "ca", "kubernetes").err().unwrap().to_string();
        fs::remove_file(folder.path().join("ca.key")).unwrap();
        assert!(open().contains("ca.key is missing"), "{}", open());
        key_pair(&folder.path().join("ca.key")).unwrap();
        assert!(open().contains("ca.crt"), "{}", open());
    }

    #[test]
    fn a_broken_file_is_named() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.key"), "no key").unwrap();
        let error = Authority::open(folder.path(), "ca", "kubernetes").err().unwrap().to_string();
        assert!(error.contains("ca.key"), "{error}");
    }
}
