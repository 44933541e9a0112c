//! What nodes that join are told: the ConfigMap `cluster-info`, as kubeadm has it, with the cluster's ranges beside.

use std::{fmt, net::IpAddr, str::FromStr};

use anyhow::Context as _;
use api_client::{Client, Patch, resource::CONFIG_MAPS};
use ipnet::IpNet;
use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};

use super::stored::Stored;
use crate::{kubeconfig, options::Options};

pub const NAMESPACE: &str = "kube-public";
pub const NAME: &str = "cluster-info";
/// The entry that is ours.
const RANGES: &str = "rudder";

/// What all nodes have to agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub cluster_cidr: IpNet,
    pub service_cidr: IpNet,
    pub cluster_domain: String,
}

impl Ranges {
    /// The stored values, or for a new cluster the flags' and the defaults. A flag that differs from the stored value is
    /// refused: pods and Services keep the addresses that they have.
    pub fn resolve(options: &Options, stored: &Stored) -> anyhow::Result<Self> {
        let range = |given: Option<IpNet>| given.map(|range| range.trunc());
        let domain = options.cluster_domain.as_ref().map(|domain| domain.trim_end_matches('.').to_ascii_lowercase());
        let stored_domain = stored.cluster_domain.as_ref().map(|name| name.trim_end_matches('.').to_ascii_lowercase());
        // The stored spelling is kept, since it is part of the issuer in service account tokens.
        let domain = choose("--cluster-domain", domain, stored_domain, "cluster.local")?;
        let ranges = Self {
            cluster_cidr: choose(
                "--cluster-cidr",
                range(options.cluster_cidr),
                range(stored.cluster_cidr),
                "10.244.0.0/16",
            )?,
            service_cidr: choose(
                "--service-cidr",
                range(options.service_cidr),
                range(stored.service_cidr),
                "10.96.0.0/16",
            )?,
            cluster_domain: stored.cluster_domain.clone().unwrap_or(domain),
        };
        if let Some(part) = stored.node_cidr.filter(|part| !ranges.cluster_cidr.contains(part)) {
            anyhow::bail!(
                "--cluster-cidr {} does not contain {part}, where this node's pods are: give the range of the first start",
                ranges.cluster_cidr
            );
        }
        Ok(ranges)
    }

    pub fn both(&self) -> [IpNet; 2] {
        [self.cluster_cidr, self.service_cidr]
    }

    pub fn dns(&self) -> anyhow::Result<IpAddr> {
        nth(self.service_cidr, 10)
    }
}

fn choose<T>(flag: &str, given: Option<T>, stored: Option<T>, default: &str) -> anyhow::Result<T>
where
    T: PartialEq + fmt::Display + FromStr<Err: std::error::Error + Send + Sync + 'static>,
{
    match (given, stored) {
        (Some(given), Some(stored)) if given != stored => {
            anyhow::bail!("{flag} {given}: this cluster was created with {stored}, which cannot be changed")
        }
        (Some(value), _) | (None, Some(value)) => Ok(value),
        (None, None) => Ok(default.parse()?),
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_cidr, service_cidr, cluster_domain } = self;
        let text = json!({
            "clusterCIDR": cluster_cidr.to_string(),
            "serviceCIDR": service_cidr.to_string(),
            "clusterDomain": cluster_domain,
        });
        write!(to, "{text}")
    }
}

impl FromStr for Ranges {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let told: Value = serde_json::from_str(text)?;
        Ok(Self {
            cluster_cidr: told.text("/clusterCIDR").parse()?,
            service_cidr: told.text("/serviceCIDR").parse()?,
            cluster_domain: told.text("/clusterDomain").to_owned(),
        })
    }
}

/// The n-th address of a range; the first one is the service `kubernetes`, the tenth the cluster's DNS, as with kubeadm.
pub fn nth(range: IpNet, n: u8) -> anyhow::Result<IpAddr> {
    let found = match range.network() {
        IpAddr::V4(address) => address.to_bits().checked_add(u32::from(n)).map(|bits| IpAddr::V4(bits.into())),
        IpAddr::V6(address) => address.to_bits().checked_add(u128::from(n)).map(|bits| IpAddr::V6(bits.into())),
    };
    found.filter(|address| range.contains(address)).with_context(|| format!("--service-cidr {range} is too small"))
}

/// Writes it, unless it is there and true.
pub async fn keep(client: &Client, server: &str, authority: &str, ranges: &Ranges) -> anyhow::Result<()> {
    let data = json!({
        "kubeconfig": kubeconfig::anonymous(server, authority),
        RANGES: ranges.to_string(),
    });
    match client.get(&CONFIG_MAPS, NAMESPACE, NAME).await {
        Err(error) if error.is_not_found() => {
            let info = json!({
                "kind": "ConfigMap", "apiVersion": "v1", "metadata": {"namespace": NAMESPACE, "name": NAME}, "data": data,
            });
            client.create(&CONFIG_MAPS, &info).await?;
        }
        found => {
            let found = found?;
            // Signatures of tokens are beside.
            if ["kubeconfig", RANGES].iter().any(|entry| found["data"][*entry] != data[*entry]) {
                client.patch(&CONFIG_MAPS, NAMESPACE, NAME, &Patch::Merge(json!({"data": data}))).await?;
            }
        }
    }
    Ok(())
}

pub async fn read(client: &Client) -> anyhow::Result<Ranges> {
    ranges(&client.get(&CONFIG_MAPS, NAMESPACE, NAME).await?)
}

pub fn ranges(info: &Object) -> anyhow::Result<Ranges> {
    let text = info["data"][RANGES].as_str();
    let text = text.with_context(|| format!("the cluster does not say its ranges in {NAMESPACE}/{NAME}"))?;
    text.parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_range_must_contain_the_nodes_part() {
        let stored = Stored { node_cidr: "10.50.0.0/24".parse().ok(), ..Stored::default() };
        let with = |flags: &[&str]| {
            Ranges::resolve(&<crate::options::CommandLine as clap::Parser>::parse_from(flags).options, &stored)
        };
        assert!(
            with(&["rudder"]).unwrap_err().to_string().starts_with("--cluster-cidr 10.244.0.0/16 does not contain")
        );
        assert_eq!(with(&["rudder", "--cluster-cidr=10.50.0.1/16"]).unwrap().cluster_cidr.to_string(), "10.50.0.0/16");
    }

    #[test]
    fn ranges_are_told_and_read() {
        let ranges = Ranges {
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            cluster_domain: "cluster.local".into(),
        };
        assert_eq!(ranges.dns().unwrap().to_string(), "10.96.0.10");
        let info = json!({"data": {RANGES: ranges.to_string()}});
        assert_eq!(super::ranges(&info).unwrap(), ranges);
        let error = super::ranges(&json!({"data": {}})).unwrap_err().to_string();
        assert!(error.contains("kube-public/cluster-info"), "{error}");
    }
}
