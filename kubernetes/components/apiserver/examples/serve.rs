//! An API server on a store that runs already, with a kubeconfig for its administrator:
//!
//! ```text
//! serve STORE DIRECTORY [ADDRESS [WITHOUT]]
//! kubectl --kubeconfig DIRECTORY/kubeconfig get namespaces
//! ```
//! WITHOUT names admission plugins that are off, by comma. If nothing is said, that is ServiceAccount: no controller makes
//! the accounts that pods would need.

use std::{fs, net::SocketAddr, path::PathBuf};

use apiserver::{Config, Identity, ServiceAccounts};
use base64::{Engine, engine::general_purpose::STANDARD};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

type Failure = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [store, directory, rest @ ..] = arguments.as_slice() else {
        return Err("usage: serve STORE DIRECTORY [ADDRESS [WITHOUT]]".into());
    };
    let directory = PathBuf::from(directory);
    let listen: SocketAddr = rest.first().map_or("127.0.0.1:0", String::as_str).parse()?;
    let without = rest.get(1).map_or("ServiceAccount", String::as_str).split(',');

    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "kubernetes");
    let key = KeyPair::generate()?;
    let authority = ca.self_signed(&key)?.pem();
    let issuer = Issuer::new(ca, key);
    let issue = |name: &str, group: &str| -> Result<Identity, Failure> {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()])?;
        params.subject_alt_names.push(SanType::IpAddress(listen.ip()));
        params.distinguished_name.push(DnType::CommonName, name);
        if !group.is_empty() {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &issuer)?;
        Ok(Identity { certificates: certificate.pem().into_bytes(), key: key.serialize_pem().into_bytes() })
    };
    let admin = issue("admin", "system:masters")?;
    let config = Config {
        store: vec![store.clone()],
        listen: Some(listen),
        serving: Some(issue("kube-apiserver", "")?),
        client_ca: Some(authority.clone().into_bytes()),
        plugins: without.filter(|name| !name.is_empty()).map(|name| (name.to_owned(), false)).collect(),
        service_accounts: Some(ServiceAccounts {
            issuers: vec!["https://kubernetes.default.svc.cluster.local".to_owned()],
            signing_key: KeyPair::generate()?.serialize_pem().into_bytes(),
            ..ServiceAccounts::default()
        }),
        ..Config::default()
    };
    let handle = apiserver::start(config, None).await?;
    let address = handle.address().expect("it listens");
    let data = |bytes: &[u8]| STANDARD.encode(bytes);
    fs::write(
        directory.join("kubeconfig"),
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: a\ncontexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n\
             clusters: [{{name: a, cluster: {{server: 'https://{address}', certificate-authority-data: {}}}}}]\n\
             users: [{{name: a, user: {{client-certificate-data: {}, client-key-data: {}}}}}]\n",
            data(authority.as_bytes()),
            data(&admin.certificates),
            data(&admin.key),
        ),
    )?;
    println!("{address}");
    tokio::signal::ctrl_c().await?;
    handle.stop().await;
    Ok(())
}
