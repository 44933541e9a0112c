//! The TLS files that all members share.
//!
//! Members trust two authorities, which take turns to issue. Clients trust only the latest issuer, so they notice a
//! member that keeps its old certificate.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use client::Tls;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

pub struct Certificates {
    dir: PathBuf,
    authorities: [CertifiedIssuer<'static, KeyPair>; 2],
}

impl Certificates {
    /// Replaces all files, with new authorities.
    pub fn create(dir: &Path) -> Result<Certificates> {
        let authority = |name: &str| {
            let mut parameters = CertificateParams::default();
            parameters.distinguished_name.push(DnType::CommonName, name);
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)
        };
        let authorities = [authority("first")?, authority("second")?];
        fs::write(dir.join("trusted.pem"), authorities[0].pem() + &authorities[1].pem())?;
        let mut certificates = Certificates { dir: dir.into(), authorities };
        certificates.renew()?;
        Ok(certificates)
    }

    pub fn renew(&mut self) -> Result<()> {
        self.authorities.reverse();
        let issuer = &self.authorities[0];
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, issuer)?;
        fs::write(self.dir.join("issuer.pem"), issuer.pem())?;
        fs::write(self.dir.join("key.pem"), key.serialize_pem())?;
        Ok(fs::write(self.dir.join("cert.pem"), certificate.pem())?)
    }

    pub fn flags(&self) -> impl Iterator<Item = String> {
        let dir = self.dir.display();
        ["", "peer-"].into_iter().flat_map(move |side| {
            [
                format!("--{side}client-cert-auth"),
                format!("--{side}trusted-ca-file={dir}/trusted.pem"),
                format!("--{side}cert-file={dir}/cert.pem"),
                format!("--{side}key-file={dir}/key.pem"),
            ]
        })
    }

    pub fn of_client(&self) -> Tls {
        Tls::with_ca(self.dir.join("issuer.pem")).identity(self.dir.join("cert.pem"), self.dir.join("key.pem"))
    }
}
