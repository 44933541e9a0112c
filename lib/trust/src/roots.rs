//! The certificate authorities of the system. Source: Go, `crypto/x509/root_unix.go` and `root_linux.go`.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};

const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// Reads the bundle `SSL_CERT_FILE` and the directories `SSL_CERT_DIR`, which default to the system's. As in Go, what cannot
/// be read is not trusted.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    read_with_defaults(variable("SSL_CERT_FILE"), variable("SSL_CERT_DIR"))
}

/// Like [`system_roots`], but `SSL_CERT_FILE` alone excludes the system's directories. This is for authorities that
/// vouch for clients and members: with those directories, any public CA could admit one.
pub fn system_roots_for_members() -> Vec<CertificateDer<'static>> {
    match (variable("SSL_CERT_FILE"), variable("SSL_CERT_DIR")) {
        (Some(file), None) => read(Some(file.into()), std::iter::empty()),
        (file, directories) => read_with_defaults(file, directories),
    }
}

fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn read_with_defaults(file: Option<OsString>, directories: Option<OsString>) -> Vec<CertificateDer<'static>> {
    let bundle = file.map(PathBuf::from).or_else(|| BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()));
    read(bundle, env::split_paths(&directories.unwrap_or_else(|| DIRECTORIES.into())))
}

fn read(bundle: Option<PathBuf>, directories: impl Iterator<Item = PathBuf>) -> Vec<CertificateDer<'static>> {
    // OpenSSL's links by hash lead to files that are read anyway.
    let is_alias = |path: &Path| path.read_link().is_ok_and(|target| target.components().count() == 1);
    let entries = directories.flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let files = entries.filter(|path| Some(path) != bundle.as_ref() && !is_alias(path) && path.is_file());
    let mut roots: Vec<CertificateDer<'static>> = Vec::new();
    for pem in files.chain(bundle.clone()).flat_map(fs::read) {
        roots.extend(CertificateDer::pem_slice_iter(&pem).flatten());
    }
    roots.sort_unstable_by(|a, b| a[..].cmp(&b[..]));
    roots.dedup();
    roots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_does_not_exclude_the_default_directories() {
        let roots = read_with_defaults(Some("tests/cases/any-usage.pem".into()), None);
        assert_eq!(roots.len(), read(None, env::split_paths(DIRECTORIES)).len() + 2);
    }

    #[test]
    fn directories_add_to_the_bundle() {
        let dir = tempfile::tempdir().unwrap();
        let bundle = PathBuf::from("tests/cases/any-usage.pem");
        // As a mounted Secret looks.
        fs::create_dir(dir.path().join("..data")).unwrap();
        fs::copy("tests/cases/rsa4608.pem", dir.path().join("..data/ca")).unwrap();
        std::os::unix::fs::symlink("..data/ca", dir.path().join("ca")).unwrap();
        fs::copy(&bundle, dir.path().join("again")).unwrap();
        fs::write(dir.path().join("README"), "no certificate").unwrap();
        assert_eq!(read(Some(bundle.clone()), std::iter::empty()).len(), 2);
        assert_eq!(read(Some(bundle), [dir.path().join("missing"), dir.path().into()].into_iter()).len(), 4);
    }
}
