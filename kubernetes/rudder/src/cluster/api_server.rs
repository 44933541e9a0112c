//! What the API server of a whole cluster is told.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

use apiserver::{FrontProxy, ServiceAccounts};

use super::info::nth;
use crate::{
    certificates::{self, Authority, Subject},
    options::Options,
};

pub fn config(
    options: &Options,
    name: &str,
    address: IpAddr,
    authority: &Authority,
    front_proxy: &Authority,
    pki: &Path,
) -> anyhow::Result<apiserver::Config> {
    let domain = &options.cluster_domain;
    let mut hosts: Vec<String> =
        ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost", name].map(str::to_owned).into();
    hosts.push(format!("kubernetes.default.svc.{domain}"));
    hosts.extend([address.to_string(), "127.0.0.1".into(), "::1".into(), nth(options.service_cidr, 1)?.to_string()]);
    hosts.extend(options.tls_san.iter().cloned());
    let tls = options.etcd_cafile.clone().map(client::Tls::with_ca);
    let tls = match options.etcd_certfile.clone().zip(options.etcd_keyfile.clone()) {
        Some((certificate, key)) => Some(tls.unwrap_or_default().identity(certificate, key)),
        None => tls,
    };
    // Nodes that join know the authority by its fingerprint, and learn it from here.
    let mut serving = authority.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts })?;
    serving.certificates.extend_from_slice(authority.certificate().as_bytes());
    Ok(apiserver::Config {
        store: store_endpoints(options),
        store_tls: tls,
        listen: Some(SocketAddr::new(
            if address.is_ipv6() { [0_u16; 8].into() } else { [0_u8; 4].into() },
            options.port,
        )),
        serving: Some(serving),
        advertise: Some(address),
        client_ca: Some(authority.certificate().into()),
        front_proxy: Some(FrontProxy::usual(front_proxy.certificate().into(), "front-proxy-client")),
        service_accounts: Some(ServiceAccounts {
            issuers: vec![format!("https://kubernetes.default.svc.{domain}")],
            signing_key: certificates::key_pair(&pki.join("sa.key"))?.serialize_pem().into(),
            ..ServiceAccounts::default()
        }),
        service_ranges: vec![options.service_cidr.to_string()],
        kubelet_client: Some(authority.issue(&Subject {
            user: "kube-apiserver-kubelet-client",
            groups: &["system:masters"],
            hosts: &[],
        })?),
        kubelet_ca: Some(authority.certificate().into()),
        proxy_client: Some(front_proxy.issue(&Subject { user: "front-proxy-client", groups: &[], hosts: &[] })?),
        ..apiserver::Config::default()
    })
}

fn store_endpoints(options: &Options) -> Vec<String> {
    #[cfg(feature = "embedded-store")]
    if options.etcd_servers.is_empty() {
        return vec![crate::store::endpoint(&options.data_dir)];
    }
    options.etcd_servers.clone()
}
