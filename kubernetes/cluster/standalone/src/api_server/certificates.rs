//! The flags for the server's certificates and the authorities that it trusts. Their files are reloaded while it runs.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use apiserver::{Config, FrontProxy, Handle, Identity};
use credentials::certificates::{Authority, Subject};
use flags::{Flags, Repeated};
use host::files;

use crate::serving::{self, read_file, read_key_pair};

flags::declare! {
    pub const FLAGS = {
        /// The CAs for client certificates. A certificate's common name is the user, its organizations the groups.
        CLIENT_CA_FILE: Option<PathBuf> = "client-ca-file";
        /// The CA that verifies the kubelets' serving certificates.
        KUBELET_CA: Option<PathBuf> = "kubelet-certificate-authority";
        /// The client certificate for requests to kubelets.
        KUBELET_CLIENT_CERTIFICATE: Option<PathBuf> = "kubelet-client-certificate";
        /// The private key for --kubelet-client-certificate.
        KUBELET_CLIENT_KEY: Option<PathBuf> = "kubelet-client-key";
        /// The client certificate for requests to aggregated API servers.
        PROXY_CLIENT_CERT_FILE: Option<PathBuf> = "proxy-client-cert-file";
        /// The private key for --proxy-client-cert-file.
        PROXY_CLIENT_KEY_FILE: Option<PathBuf> = "proxy-client-key-file";
        /// The common names that a front proxy's certificate may have. By default any.
        ALLOWED_NAMES: Vec<String> = "requestheader-allowed-names";
        /// The CA for front proxies, which pass the user in request headers.
        REQUESTHEADER_CA_FILE: Option<PathBuf> = "requestheader-client-ca-file";
        /// The prefixes of the headers in which a front proxy passes the user's extra attributes.
        EXTRA_HEADERS_PREFIX: Vec<String> = "requestheader-extra-headers-prefix";
        /// The headers in which a front proxy passes the user's groups.
        GROUP_HEADERS: Vec<String> = "requestheader-group-headers";
        /// The headers in which a front proxy passes the user's UID.
        UID_HEADERS: Vec<String> = "requestheader-uid-headers";
        /// The headers in which a front proxy passes the user name.
        USERNAME_HEADERS: Vec<String> = "requestheader-username-headers";
        /// A serving certificate that is selected by server name, as CERTIFICATE,KEY or CERTIFICATE,KEY:NAME,NAME.
        TLS_SNI_CERT_KEY: Repeated<String> = "tls-sni-cert-key";
    }
}

/// Short, because a client may rely on a new certificate or authority as soon as the file is written.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub fn apply(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.serving = serving::key_pair(flags)?.or(config.serving.take());
    let read_sni = |text: &String| sni_certificate(text).with_context(|| format!("{TLS_SNI_CERT_KEY} {text}"));
    config.serving_by_name = flags.get(TLS_SNI_CERT_KEY)?.0.iter().map(read_sni).collect::<Result<_, _>>()?;
    config.client_ca = read_file(flags, CLIENT_CA_FILE)?;
    config.kubelet_client = read_key_pair(flags, KUBELET_CLIENT_CERTIFICATE, KUBELET_CLIENT_KEY)?;
    config.kubelet_ca = read_file(flags, KUBELET_CA)?;
    config.proxy_client = read_key_pair(flags, PROXY_CLIENT_CERT_FILE, PROXY_CLIENT_KEY_FILE)?;
    config.front_proxy = front_proxy(flags)?;
    Ok(())
}

fn front_proxy(flags: &Flags) -> anyhow::Result<Option<FrontProxy>> {
    let Some(ca) = read_file(flags, REQUESTHEADER_CA_FILE)? else { return Ok(None) };
    Ok(Some(FrontProxy {
        ca,
        allowed_names: flags.get(ALLOWED_NAMES)?,
        user_headers: flags.get(USERNAME_HEADERS)?,
        uid_headers: flags.get(UID_HEADERS)?,
        group_headers: flags.get(GROUP_HEADERS)?,
        extra_prefixes: flags.get(EXTRA_HEADERS_PREFIX)?,
    }))
}

fn sni_certificate(text: &str) -> anyhow::Result<(Identity, Vec<String>)> {
    let (files, names) = text.split_once(':').unwrap_or((text, ""));
    let (certificate, key) = files.split_once(',').context("it is not of the form CERTIFICATE,KEY[:NAME,NAME]")?;
    let identity = Identity { certificates: std::fs::read(certificate.trim())?, key: std::fs::read(key.trim())? };
    Ok((identity, names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()))
}

/// Reads `apiserver.crt` in `directory`. If it is missing, generates a certificate followed by its own authority.
pub fn self_signed(directory: &Path, address: IpAddr) -> anyhow::Result<Identity> {
    let [chain, key] = ["apiserver.crt", "apiserver.key"].map(|name| directory.join(name));
    if let (Some(chain), Some(key)) = (files::read_if_exists(&chain)?, files::read_if_exists(&key)?) {
        return Ok(Identity { certificates: chain.into(), key: key.into() });
    }
    let authority = Authority::open(directory, "apiserver-ca", "apiserver-ca")?;
    let hosts = [address.to_string(), "127.0.0.1".into(), "localhost".into(), "kubernetes.default.svc".into()];
    let mut identity = authority.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts })?;
    identity.certificates.extend(authority.certificate().bytes());
    files::write(&key, str::from_utf8(&identity.key)?, 0o600)?;
    files::write(&chain, str::from_utf8(&identity.certificates)?, 0o644)?;
    Ok(identity)
}

/// Passes changed certificates to the server. It never returns.
pub async fn reload_periodically(flags: &Flags, mut config: Config, server: &Handle) {
    let mut last_logged = None;
    loop {
        // A volume update replaces the file with another inode, so a watch on the file would miss it.
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let error = reload(flags, &mut config, server).await.err().map(|error| format!("{error:#}"));
        if error.is_some() && error != last_logged {
            tracing::warn!(error, "the changed certificates cannot be loaded; the previous ones stay in use");
        }
        last_logged = error;
    }
}

async fn reload(flags: &Flags, old: &mut Config, server: &Handle) -> anyhow::Result<()> {
    let mut new = old.clone();
    apply(flags, &mut new)?;
    let [before, after] = [&*old, &new].map(|config| {
        let identities = (&config.serving, &config.serving_by_name, &config.kubelet_client, &config.proxy_client);
        (identities, &config.client_ca, &config.front_proxy, &config.kubelet_ca)
    });
    if before != after {
        server.renew(&new).await?;
        tracing::info!("certificates have changed");
        *old = new;
    }
    Ok(())
}
