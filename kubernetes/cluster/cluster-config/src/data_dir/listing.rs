//! The certificates in a data directory, and when they expire.

use std::{fs, path::Path};

use anyhow::{Context as _, ensure};
use credentials::{
    certificates::{self, pem_blocks},
    kubeconfig,
};
use serde::{Serialize, Serializer};
use time::OffsetDateTime;

use super::DataDir;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// Relative to the data directory.
    pub file: String,
    pub subject: String,
    pub issuer: String,
    #[serde(serialize_with = "rfc3339")]
    pub not_before: OffsetDateTime,
    #[serde(serialize_with = "rfc3339")]
    pub not_after: OffsetDateTime,
}

fn rfc3339<S: Serializer>(time: &OffsetDateTime, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&schema::time::format(*time))
}

pub fn read(data_dir: &DataDir) -> anyhow::Result<Vec<Certificate>> {
    let root = data_dir.path();
    ensure!(data_dir.is_server() || data_dir.is_worker(), "--data-dir {} holds no cluster", root.display());
    let mut paths = vec![data_dir.authority(), data_dir.admin_conf()];
    let entries = fs::read_dir(data_dir.pki()).with_context(|| data_dir.pki().display().to_string())?;
    paths.extend(
        entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| [".crt", "-current.pem"].iter().any(|end| path.to_string_lossy().ends_with(end))),
    );
    paths.extend(data_dir.store_tls());
    paths.sort();
    let mut all = Vec::new();
    for path in paths.iter().filter(|path| path.exists()) {
        let name = path.strip_prefix(root).unwrap_or(path).display().to_string();
        for certificate in certificates_in(path, data_dir).with_context(|| path.display().to_string())? {
            all.push(parse(name.clone(), &certificate).with_context(|| path.display().to_string())?);
        }
    }
    Ok(all)
}

fn certificates_in(path: &Path, data_dir: &DataDir) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(path)?;
    if path != data_dir.admin_conf() {
        return Ok(pem_blocks(&text));
    }
    let chain = kubeconfig::parse(&text).and_then(|config| kubeconfig::client_certificate(&config));
    Ok(pem_blocks(&chain.unwrap_or_default()).into_iter().take(1).collect())
}

fn parse(file: String, pem: &str) -> anyhow::Result<Certificate> {
    let der = certificates::der(pem)?;
    let certificate = certificates::parse(&der)?;
    let name = |raw| pki::Subject::from_der(raw).map(|subject| subject.common_name);
    let subject = name(certificate.subject().as_raw())?;
    let issuer = name(certificate.issuer().as_raw())?;
    let (not_before, not_after) = certificates::validity(pem)?;
    Ok(Certificate { file, subject, issuer, not_before, not_after })
}
