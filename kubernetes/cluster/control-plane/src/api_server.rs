//! The API server's configuration in a whole cluster.

use std::net::{IpAddr, SocketAddr};

use apiserver::{FrontProxy, ServiceAccounts};
use cluster_config::{data_dir::DataDir, options::ClusterOptions, parts};
use credentials::certificates::{self, Keys, Subject};
use node_agent::node::Node;

use crate::store;

/// The names and addresses in the API server's certificate.
pub fn hosts(options: &ClusterOptions, node: &Node) -> anyhow::Result<Vec<String>> {
    let names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost", &node.name];
    let mut hosts: Vec<String> = names.map(str::to_owned).into();
    hosts.push(format!("kubernetes.default.svc.{}", node.ranges.cluster_domain));
    hosts.extend(node.addresses.strings());
    hosts.extend(["127.0.0.1".into(), "::1".into()]);
    hosts.extend(node.virtual_ip.map(|address| address.to_string()));
    hosts.push(node.ranges.api_server()?.to_string());
    hosts.extend(configured_hosts(options)?);
    Ok(hosts)
}

/// Those of [`hosts`] that come from this server's settings.
pub(crate) fn configured_hosts(options: &ClusterOptions) -> anyhow::Result<Vec<String>> {
    let advertised = advertised(options)?.map(|address| address.to_string());
    Ok(options.tls_san.iter().filter(|name| !name.is_empty()).cloned().chain(advertised).collect())
}

/// The setting `advertise-address`.
pub(crate) fn advertised(options: &ClusterOptions) -> anyhow::Result<Option<IpAddr>> {
    Ok(parts::quietly(|| parts::api_server_config(options))?.advertise)
}

pub fn config(options: &ClusterOptions, node: &Node, keys: &Keys) -> anyhow::Result<apiserver::Config> {
    let Keys { authority, front_proxy, service_accounts } = keys;
    let address = node.address;
    let domain = &node.ranges.cluster_domain;
    let hosts = hosts(options, node)?;
    let (store, store_tls) = store::endpoints(&options.store, &DataDir::at(&options.node.data.data_dir));
    // Joining nodes know only the authority's fingerprint, and get its certificate from this chain.
    let mut serving = authority.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts })?;
    serving.certificates.extend_from_slice(authority.certificate().as_bytes());
    let base = parts::api_server_config(options)?;
    let mut accounts = base.service_accounts.clone().unwrap_or_default();
    // Tokens that were issued before the user's issuers and audiences were set stay valid.
    let issuer = format!("https://kubernetes.default.svc.{domain}");
    accounts.audiences.extend((!accounts.audiences.is_empty()).then(|| issuer.clone()));
    accounts.issuers.extend((!accounts.issuers.contains(&issuer)).then_some(issuer));
    Ok(apiserver::Config {
        store,
        store_tls,
        listen: Some(SocketAddr::new(
            if node.addresses.iter().any(IpAddr::is_ipv6) { [0_u16; 8].into() } else { [0_u8; 4].into() },
            options.port,
        )),
        serving: Some(serving),
        advertise: base.advertise.or(Some(address)),
        client_ca: Some(authority.certificate().into()),
        front_proxy: Some(FrontProxy::usual(front_proxy.certificate().into(), "front-proxy-client")),
        service_accounts: Some(ServiceAccounts { signing_key: service_accounts.clone().into(), ..accounts }),
        service_ranges: node.ranges.service_cidr.strings(),
        kubelet_client: Some(authority.issue(&Subject {
            user: certificates::KUBELET_CLIENT_USER,
            groups: &[],
            hosts: &[],
        })?),
        kubelet_ca: Some(authority.certificate().into()),
        proxy_client: Some(front_proxy.issue(&Subject { user: "front-proxy-client", groups: &[], hosts: &[] })?),
        ..base
    })
}
