//! Direct access to the store, for what must be settled before the API server accepts a request.
//!
//! Anyone with the permission can delete these objects, and the administrator's encryption may make them unreadable
//! until a pod runs. The server's own record of its last start then takes their place.

use std::fmt;

use anyhow::{Context as _, anyhow, bail};
use api_types::{
    BuiltIn,
    core::{ConfigMap, Node},
    networking::ServiceCIDR,
};
use client::{Client, Delete, Get};
use cluster_config::{built_ins::Disabled, cluster_info, options::ClusterOptions, parts, ranges::Ranges};
use credentials::encryption::{self, Decryptor};
use host::families::{Family, PerFamily};
use ipnet::IpNet;
use schema::{Encoding, Strictness};

use crate::membership::token;

const NODES: &str = "/registry/minions/";

/// The settings of an existing cluster. All are missing for a new one.
#[derive(Debug, Default)]
pub struct StoredCluster {
    /// Whether the store has any API object.
    pub exists: bool,
    pub cluster_cidr: Option<PerFamily<IpNet>>,
    pub service_cidr: Option<PerFamily<IpNet>>,
    pub cluster_domain: Option<String>,
    /// The part of the pod range that this machine's node has.
    pub node_cidr: Option<IpNet>,
    /// The certificate authority (PEM) that the cluster last announced.
    pub authority: Option<String>,
    pub disabled: Option<Disabled>,
}

impl StoredCluster {
    pub fn with(ranges: &Ranges) -> Self {
        Self {
            cluster_cidr: Some(ranges.cluster_cidr.clone()),
            service_cidr: Some(ranges.service_cidr.clone()),
            cluster_domain: Some(ranges.cluster_domain.clone()),
            ..Self::default()
        }
    }

    /// A setting that does not fit refuses a first start or a join. A server that has its store starts without it.
    pub(crate) fn tolerate<T>(&self, setting: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        match setting {
            Err(error) if self.exists => {
                tracing::warn!("a setting is ignored: {error:#}");
                Ok(None)
            }
            setting => setting.map(Some),
        }
    }
}

/// What this server has recorded of the cluster's settings at its last start.
#[derive(Default)]
pub struct Remembered {
    pub ranges: Option<Ranges>,
    pub disabled: Option<Disabled>,
}

pub async fn read(
    store: &Client,
    options: &ClusterOptions,
    node: &str,
    remembered: Remembered,
) -> anyhow::Result<StoredCluster> {
    if store.get(Get::prefix("/registry/").keys_only().limit(1)).await?.kvs.is_empty() {
        return Ok(StoredCluster::default());
    }
    let objects = Objects { store, options, are_optional: remembered.ranges.is_some() };
    let info = objects.get(format!("/registry/configmaps/{}/{}", cluster_info::NAMESPACE, cluster_info::NAME)).await?;
    let services = objects.get("/registry/servicecidrs/kubernetes".into()).await?;
    let node = objects.get(format!("{NODES}{node}")).await?;
    Ok(combine(&info, &services, &node, remembered))
}

/// The Nodes that are wanted. An unreadable one is left out, because only a running server lets it be repaired.
pub async fn nodes(
    store: &Client,
    options: &ClusterOptions,
    is_wanted: fn(&Node) -> bool,
) -> anyhow::Result<Vec<Node>> {
    let objects = Objects { store, options, are_optional: false };
    let mut nodes = Vec::new();
    // One by one, since all Nodes of a large cluster would take much memory.
    for listed in store.get(Get::prefix(NODES).keys_only()).await?.kvs {
        match objects.get(String::from_utf8_lossy(&listed.key).into_owned()).await {
            Ok(node) if is_wanted(&node) => nodes.push(node),
            Ok(_) => {}
            Err(error) if error.is::<client::Error>() => return Err(error),
            Err(error) => tracing::warn!("a Node is not checked: {error:#}"),
        }
    }
    Ok(nodes)
}

/// An object that is missing is empty.
fn combine(info: &ConfigMap, services: &ServiceCIDR, node: &Node, remembered: Remembered) -> StoredCluster {
    let announced = cluster_info::ranges(info).ok();
    let last = remembered.ranges.as_ref();
    let node_cidr = node.spec.pod_cidr.net();
    // The first release wrote the flags of each start into `cluster-info`, wrong ones too.
    let is_in_use =
        |pods: &PerFamily<IpNet>| node_cidr.is_none_or(|part| pods.iter().any(|range| range.contains(&part)));
    let last_pods = last.map(|ranges| ranges.cluster_cidr.clone());
    let pods = announced.as_ref().map(|ranges| ranges.cluster_cidr.clone()).filter(is_in_use);
    let ranges = announced.as_ref().or(last);
    // A range that was added to the ServiceCIDR by hand does not give pods a second family.
    let families = ranges.map_or(2, |ranges| ranges.cluster_cidr.len());
    // The ServiceCIDR decides which addresses Services get, whatever `cluster-info` says.
    let service_cidr = services.spec.cidrs.iter().take(families).filter_map(|cidr| cidr.net()).collect();
    StoredCluster {
        exists: true,
        // A Node that was created again with a foreign range does not keep the server from starting.
        node_cidr: node_cidr.filter(|_| last.is_none()),
        cluster_cidr: pods.or(last_pods),
        service_cidr: PerFamily::new(service_cidr).ok().or_else(|| Some(ranges?.service_cidr.clone())),
        cluster_domain: ranges.map(|ranges| ranges.cluster_domain.clone()),
        authority: cluster_info::authority(info),
        disabled: if info.data.is_empty() { remembered.disabled } else { Some(Disabled::of(info)) },
    }
}

struct Objects<'a> {
    store: &'a Client,
    options: &'a ClusterOptions,
    /// Whether the start can do without an object that is unreadable.
    are_optional: bool,
}

impl Objects<'_> {
    /// Returns an empty object if the key does not exist.
    async fn get<K: BuiltIn>(&self, key: String) -> anyhow::Result<K> {
        let found = self.store.get(Get::key(key.clone())).await?;
        let Some(stored) = found.kvs.first() else { return Ok(K::default()) };
        match self.decrypt(&key, &stored.value).await.and_then(|plain| decode(&plain)).context(key) {
            Err(error) if self.are_optional => {
                tracing::warn!("{error:#}; using the settings of the last start");
                Ok(K::default())
            }
            object => object,
        }
    }

    /// Rudder's own keys encrypt only Secrets, so an encrypted object needs the administrator's configuration.
    async fn decrypt(&self, key: &str, value: &[u8]) -> anyhow::Result<Vec<u8>> {
        if !value.starts_with(encryption::ENCRYPTED.as_bytes()) {
            return Ok(value.to_vec());
        }
        let configured = parts::quietly(|| parts::api_server_config(self.options))?.encryption;
        let (path, _) = configured.context("it is encrypted, but --apiserver-arg has no encryption-provider-config")?;
        Decryptor::from_file(&path).await?.decrypt(key.as_bytes(), value).await
    }
}

fn decode<K: BuiltIn>(value: &[u8]) -> anyhow::Result<K> {
    let group = if K::GROUP.is_empty() { "core" } else { K::GROUP };
    let type_name = format!("{group}/{}.{}", K::VERSION, K::KIND);
    let object_type = schema::builtin(&type_name).with_context(|| format!("{type_name} is not a built-in type"))?;
    // kube-apiserver writes protobuf.
    let encoding = if value.starts_with(b"k8s\0") { Encoding::Protobuf } else { Encoding::Json };
    Ok(K::from_json(&schema::decode(value, &object_type, encoding, Strictness::Ignore)?.object)?)
}

/// Returns the stored ranges, or for a new cluster those of the flags and defaults. A flag that differs from the stored
/// value has no effect, because pods and Services keep the addresses that they have.
pub fn resolve_ranges(options: &ClusterOptions, stored: &StoredCluster) -> anyhow::Result<Ranges> {
    let domain = options.cluster_domain.as_ref().map(|domain| domain.trim_end_matches('.').to_ascii_lowercase());
    let stored_domain = stored.cluster_domain.as_ref().map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    // The stored spelling is kept, since it is part of the issuer in service account tokens.
    let domain = choose(stored, "--cluster-domain", domain, stored_domain)?.unwrap_or_else(|| "cluster.local".into());
    let networks = |ranges: &Option<PerFamily<IpNet>>| ranges.as_ref().map(|ranges| ranges.map(IpNet::trunc));
    let pods = choose(stored, "--cluster-cidr", networks(&options.cluster_cidr), networks(&stored.cluster_cidr))?;
    let services = choose(stored, "--service-cidr", networks(&options.service_cidr), networks(&stored.service_cidr))?;
    let families = services.as_ref().or(pods.as_ref()).map(PerFamily::families);
    let families = families.or(options.node.node_ip.as_ref().map(PerFamily::families)).unwrap_or(Family::V4.into());
    let default = |v4: &str, v6: &str| {
        families.map(|family| if *family == Family::V4 { v4 } else { v6 }.parse::<IpNet>().expect("a valid literal"))
    };
    let ranges = Ranges {
        cluster_cidr: pods.unwrap_or_else(|| default("10.244.0.0/16", "fd00:10:244::/56")),
        service_cidr: services.unwrap_or_else(|| default("10.96.0.0/16", "fd00:10:96::/112")),
        cluster_domain: stored.cluster_domain.clone().unwrap_or(domain),
    };
    if let Some(part) = stored.node_cidr.filter(|part| !ranges.cluster_cidr.iter().any(|range| range.contains(part))) {
        bail!(
            "--cluster-cidr {} does not contain {part}, where this node's pods are: give the range of the first start",
            ranges.cluster_cidr
        );
    }
    Ok(ranges)
}

fn choose<T: PartialEq + fmt::Display>(
    cluster: &StoredCluster,
    flag: &str,
    given: Option<T>,
    stored: Option<T>,
) -> anyhow::Result<Option<T>> {
    if let Some((given, stored)) = given.as_ref().zip(stored.as_ref()).filter(|(given, stored)| given != stored) {
        let error = anyhow!("{flag} {given}: this cluster was created with {stored}, which cannot be changed");
        cluster.tolerate::<()>(Err(error))?;
    }
    Ok(stored.or(given))
}

/// Deletes what would turn an old credential into a certificate of a new authority: join tokens, and certificate
/// requests that are waiting to be approved or signed.
pub async fn revoke_enrollment(store: &Client) -> anyhow::Result<()> {
    for prefix in
        ["/registry/secrets/kube-system/bootstrap-token-", "/registry/certificatesigningrequests/", token::PREFIX]
    {
        store.delete(Delete::prefix(prefix)).await.context(prefix)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pod_range_must_contain_the_nodes_part() {
        let stored = StoredCluster { node_cidr: "10.50.0.0/24".parse().ok(), ..StoredCluster::default() };
        let with = |flags: &[&str]| resolve_ranges(&ClusterOptions::parse(flags.iter().copied()).unwrap(), &stored);
        assert!(with(&[]).unwrap_err().to_string().starts_with("--cluster-cidr 10.244.0.0/16 does not contain"));
        assert_eq!(with(&["--cluster-cidr=10.50.0.1/16"]).unwrap().cluster_cidr.to_string(), "10.50.0.0/16");
    }

    fn resolved(flags: &str, stored: &StoredCluster) -> String {
        let options = ClusterOptions::parse(flags.split_whitespace()).unwrap();
        let text = |ranges: Ranges| format!("{} {}", ranges.cluster_cidr, ranges.service_cidr);
        resolve_ranges(&options, stored).map_or_else(|error| error.to_string(), text)
    }

    #[test]
    fn default_ranges_have_the_families_of_the_other_flags() {
        for (flags, expected) in [
            ("", "10.244.0.0/16 10.96.0.0/16"),
            ("--node-ip fd00::1", "fd00:10:244::/56 fd00:10:96::/112"),
            ("--node-ip 10.0.0.1,fd00::1", "10.244.0.0/16,fd00:10:244::/56 10.96.0.0/16,fd00:10:96::/112"),
            (
                "--node-ip 10.0.0.1 --cluster-cidr fd01::1/48,10.1.0.0/16",
                "fd01::/48,10.1.0.0/16 fd00:10:96::/112,10.96.0.0/16",
            ),
            ("--service-cidr fd02::/108", "fd00:10:244::/56 fd02::/108"),
        ] {
            assert_eq!(resolved(flags, &StoredCluster::default()), expected);
        }
    }

    #[test]
    fn a_cluster_keeps_its_families() {
        let cluster_cidr = "10.1.0.0/16".parse().ok();
        let service_cidr = "10.2.0.0/16".parse().ok();
        let stored = StoredCluster { cluster_cidr, service_cidr, ..StoredCluster::default() };
        assert_eq!(resolved("--node-ip 10.0.0.1,fd00::1", &stored), "10.1.0.0/16 10.2.0.0/16");
        assert_eq!(
            resolved("--cluster-cidr 10.1.0.0/16,fd01::/48", &stored),
            "--cluster-cidr 10.1.0.0/16,fd01::/48: this cluster was created with 10.1.0.0/16, which cannot be changed"
        );
    }

    #[test]
    fn the_settings_outlive_any_deletion_of_objects() {
        let ranges = Ranges {
            cluster_cidr: "10.1.0.0/16".parse().unwrap(),
            service_cidr: "10.2.0.0/16".parse().unwrap(),
            cluster_domain: "own.test".into(),
        };
        let infos = [json!({}), json!({"data": {"rudder": ranges.to_string(), "disabled": "dns"}})];
        let services = [json!({}), json!({"spec": {"cidrs": ["10.2.0.0/16"]}})];
        let nodes =
            [json!({}), json!({"spec": {"podCIDR": "10.1.3.0/24"}}), json!({"spec": {"podCIDR": "10.9.0.0/24"}})];
        let options = ClusterOptions::parse("".split_whitespace()).unwrap();
        for case in 0..12 {
            let stored = combine(
                &ConfigMap::from_json(&infos[case % 2]).unwrap(),
                &ServiceCIDR::from_json(&services[case / 2 % 2]).unwrap(),
                &Node::from_json(&nodes[case / 4]).unwrap(),
                Remembered { ranges: Some(ranges.clone()), disabled: Some(Disabled::parse("dns")) },
            );
            assert_eq!(resolve_ranges(&options, &stored).unwrap(), ranges, "case {case}");
            assert_eq!(options.disabled(stored.disabled.as_ref()).unwrap().to_string(), "dns", "case {case}");
            let others = "--cluster-cidr 10.3.0.0/16 --service-cidr 10.4.0.0/16 --cluster-domain other";
            let options = ClusterOptions::parse(others.split(' ')).unwrap();
            assert_eq!(resolve_ranges(&options, &stored).unwrap(), ranges, "case {case}");
        }
    }
}
