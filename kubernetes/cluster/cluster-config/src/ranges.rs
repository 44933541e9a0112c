//! The address ranges and the DNS domain that all nodes of a cluster share.

use std::{fmt, net::IpAddr, str::FromStr};

use anyhow::Context as _;
use host::families::{Family, HasFamily as _, PerFamily};
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::json;

/// It is displayed and parsed as the JSON in `cluster-info` and in a worker's `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub cluster_cidr: PerFamily<IpNet>,
    pub service_cidr: PerFamily<IpNet>,
    pub cluster_domain: String,
}

impl Ranges {
    /// The ranges of both pods and Services.
    pub fn both(&self) -> Vec<IpNet> {
        [&self.cluster_cidr[..], &self.service_cidr[..]].concat()
    }

    /// The family of a Service that asks for none, and of the servers' addresses in the API and in the store.
    pub fn primary_family(&self) -> Family {
        self.service_cidr.primary().family()
    }

    /// Returns the cluster IP of the Service `kubernetes`.
    pub fn api_server(&self) -> anyhow::Result<IpAddr> {
        service_address(self.service_cidr.primary(), 1)
    }

    /// Returns the address of the cluster DNS that pods are given.
    pub fn dns(&self) -> anyhow::Result<IpAddr> {
        Ok(self.dns_addresses()?[0])
    }

    /// Returns the addresses of the cluster DNS: the tenth of each range, as with kubeadm.
    pub fn dns_addresses(&self) -> anyhow::Result<Vec<IpAddr>> {
        self.service_cidr.iter().map(|range| service_address(*range, 10)).collect()
    }
}

fn service_address(range: IpNet, offset: u8) -> anyhow::Result<IpAddr> {
    let address = match range.network() {
        IpAddr::V4(first) => first.to_bits().checked_add(offset.into()).map(|bits| IpAddr::V4(bits.into())),
        IpAddr::V6(first) => first.to_bits().checked_add(offset.into()).map(|bits| IpAddr::V6(bits.into())),
    };
    address.filter(|address| range.contains(address)).with_context(|| format!("--service-cidr {range} is too small"))
}

impl fmt::Display for Ranges {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_cidr, service_cidr, cluster_domain } = self;
        let text = json!({
            "clusterCIDR": cluster_cidr.to_string(),
            "serviceCIDR": service_cidr.to_string(),
            "clusterDomain": cluster_domain,
        });
        write!(formatter, "{text}")
    }
}

impl FromStr for Ranges {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Document {
            #[serde(rename = "clusterCIDR")]
            cluster_cidr: String,
            #[serde(rename = "serviceCIDR")]
            service_cidr: String,
            #[serde(rename = "clusterDomain")]
            cluster_domain: String,
        }
        let Document { cluster_cidr, service_cidr, cluster_domain } = serde_json::from_str(text)?;
        Ok(Self { cluster_cidr: cluster_cidr.parse()?, service_cidr: service_cidr.parse()?, cluster_domain })
    }
}
