//! Direct access to the store, for what must be settled before the API server accepts a request.

use anyhow::Context as _;
use client::{Client, Delete, Get};
use ipnet::IpNet;
use schema::{Encoding, Object, ObjectExt as _, Strictness};

use super::{info, store};
use crate::{kubeconfig, options::Options};

/// The settings of an existing cluster. All are missing for a new one.
#[derive(Debug, Default)]
pub struct Stored {
    pub cluster_cidr: Option<IpNet>,
    pub service_cidr: Option<IpNet>,
    pub cluster_domain: Option<String>,
    /// The part of the pod range that this machine's node has.
    pub node_cidr: Option<IpNet>,
    /// The certificate authority (PEM) that the cluster last announced.
    pub authority: Option<String>,
}

pub fn connect(options: &Options) -> anyhow::Result<Client> {
    let (endpoints, tls) = store::endpoints(options);
    Client::with_options(endpoints, client::Options { tls, ..client::Options::default() }).context("--etcd-servers")
}

pub async fn read(store: &Client, node: &str) -> anyhow::Result<Stored> {
    let key = format!("/registry/configmaps/{}/{}", info::NAMESPACE, info::NAME);
    let info = object(store, key, "core/v1.ConfigMap").await?;
    let ranges = info::ranges(&info).ok();
    // The ServiceCIDR decides which addresses Services get, whatever `cluster-info` says.
    let services =
        object(store, "/registry/servicecidrs/kubernetes".into(), "networking.k8s.io/v1.ServiceCIDR").await?;
    let node = object(store, format!("/registry/minions/{node}"), "core/v1.Node").await?;
    let node_cidr: Option<IpNet> = node.text("/spec/podCIDR").parse().ok();
    // The first release wrote the flags of each start into `cluster-info`, wrong ones too.
    let is_in_use = |range: &IpNet| node_cidr.is_none_or(|part| range.contains(&part));
    Ok(Stored {
        node_cidr,
        cluster_cidr: ranges.as_ref().map(|ranges| ranges.cluster_cidr).filter(is_in_use),
        service_cidr: services.text("/spec/cidrs/0").parse().ok(),
        cluster_domain: ranges.map(|ranges| ranges.cluster_domain),
        authority: kubeconfig::parse(info.text("/data/kubeconfig")).and_then(|config| kubeconfig::authority(&config)),
    })
}

/// Null if there is none.
async fn object(store: &Client, key: String, type_name: &str) -> anyhow::Result<Object> {
    let found = store.get(Get::key(key.clone())).await?;
    let Some(stored) = found.kvs.first() else { return Ok(Object::Null) };
    let of = schema::builtin(type_name).with_context(|| format!("{type_name} is not a built-in type"))?;
    // kube-apiserver writes protobuf.
    let encoding = if stored.value.starts_with(b"k8s\0") { Encoding::Protobuf } else { Encoding::Json };
    Ok(schema::decode(&stored.value, &of, encoding, Strictness::Ignore).context(key)?.object)
}

/// Deletes what would turn an old credential into a certificate of a new authority: join tokens, and certificate requests
/// that are waiting to be approved or signed.
pub async fn revoke_enrollment(store: &Client) -> anyhow::Result<()> {
    for prefix in ["/registry/secrets/kube-system/bootstrap-token-", "/registry/certificatesigningrequests/"] {
        store.delete(Delete::prefix(prefix)).await.context(prefix)?;
    }
    Ok(())
}
