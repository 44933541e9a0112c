//! The cluster's certificate authority, which gives each client its identity.

use std::{fs, net::Ipv4Addr, path::Path, sync::Arc};

use anyhow::Context as _;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, SerialNumber,
};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde_json::json;

use super::client::PORT;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
    /// The key of every certificate. The server cannot tell, and need not wait for thousands of keys.
    pub key: KeyPair,
}

fn subject(user: &str, group: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(group) = group {
        name.push(DnType::OrganizationName, group);
    }
    name.push(DnType::CommonName, user);
    name
}

impl Authority {
    /// Writes `ca.crt` and `ca.key`.
    pub fn create(pki: &Path) -> anyhow::Result<Authority> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject("kubernetes", None);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(pki.join("ca.crt"), params.self_signed(&key)?.pem())?;
        fs::write(pki.join("ca.key"), key.serialize_pem())?;
        Authority::open(pki)
    }

    pub fn open(pki: &Path) -> anyhow::Result<Authority> {
        let read = |name: &str| fs::read_to_string(pki.join(name)).with_context(|| format!("the cluster's {name}"));
        let certificate = read("ca.crt")?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(certificate.as_bytes())?)?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(&read("ca.key")?)?)?;
        Ok(Authority { issuer, roots: Arc::new(roots), key: KeyPair::generate()? })
    }

    pub fn issue(&self, user: &str, group: Option<&str>, hosts: &[&str]) -> anyhow::Result<Certificate> {
        let mut params = CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        params.distinguished_name = subject(user, group);
        params.serial_number = Some(SerialNumber::from(rand::random::<u64>()));
        Ok(params.signed_by(&self.key, &self.issuer)?)
    }

    /// Writes `NAME.conf` and its certificate and key. The authority must be in `data/pki` below `dir`.
    pub fn write_kubeconfig(
        &self,
        dir: &Path,
        name: &str,
        (user, group): (&str, Option<&str>),
        server: Ipv4Addr,
    ) -> anyhow::Result<()> {
        let [certificate, key] = ["crt", "key"].map(|ending| format!("{name}.{ending}"));
        fs::write(dir.join(&certificate), self.issue(user, group, &[])?.pem())?;
        fs::write(dir.join(&key), self.key.serialize_pem())?;
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": name}}],
            "clusters": [{"name": "bench", "cluster": {
                "server": format!("https://{server}:{PORT}"),
                "tls-server-name": "localhost",
                "certificate-authority": "data/pki/ca.crt",
            }}],
            "users": [{"name": name, "user": {"client-certificate": certificate, "client-key": key}}],
        });
        Ok(fs::write(dir.join(format!("{name}.conf")), config.to_string())?)
    }

    pub fn client(&self, user: &str, group: &str) -> anyhow::Result<Arc<ClientConfig>> {
        let chain = vec![self.issue(user, Some(group), &[])?.der().clone()];
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let mut tls =
            ClientConfig::builder().with_root_certificates(self.roots.clone()).with_client_auth_cert(chain, key)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        // client-go resumes no sessions.
        tls.resumption = Resumption::disabled();
        Ok(Arc::new(tls))
    }
}
