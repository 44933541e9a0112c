//! The address ranges and the DNS domain that all nodes of a cluster share.

use std::{fmt, net::IpAddr, str::FromStr};

use anyhow::Context as _;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::json;

/// It is displayed and parsed as the JSON in `cluster-info` and in a worker's `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    pub cluster_cidr: IpNet,
    pub service_cidr: IpNet,
    pub cluster_domain: String,
}

impl Ranges {
    pub fn both(&self) -> [IpNet; 2] {
        [self.cluster_cidr, self.service_cidr]
    }

    /// Returns the cluster IP of the Service `kubernetes`.
    pub fn api_server(&self) -> anyhow::Result<IpAddr> {
        self.service_address(1)
    }

    /// Returns the address of the cluster DNS, which is the tenth of the range, as with kubeadm.
    pub fn dns(&self) -> anyhow::Result<IpAddr> {
        self.service_address(10)
    }

    fn service_address(&self, offset: u8) -> anyhow::Result<IpAddr> {
        let range = self.service_cidr;
        let address = match range.network() {
            IpAddr::V4(first) => first.to_bits().checked_add(offset.into()).map(|bits| IpAddr::V4(bits.into())),
            IpAddr::V6(first) => first.to_bits().checked_add(offset.into()).map(|bits| IpAddr::V6(bits.into())),
        };
        address
            .filter(|address| range.contains(address))
            .with_context(|| format!("--service-cidr {range} is too small"))
    }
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
