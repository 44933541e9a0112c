//! The settings of the cluster's DNS zone.

use std::net::IpAddr;

use hickory_proto::rr::Name;

/// How names such as `10-1-2-3.default.pod.cluster.local` are resolved: CoreDNS's option `pods`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodNames {
    Off,
    /// The name resolves whether or not a pod has that address.
    Unverified,
    /// The name resolves only if a pod in that namespace has that address.
    Verified,
}

#[derive(Clone, Debug)]
pub struct Zone {
    /// The cluster domain, such as `cluster.local.`.
    pub domain: Name,
    pub ttl: u32,
    pub pods: PodNames,
    /// The addresses of the DNS server itself.
    pub addresses: Vec<IpAddr>,
}

impl Zone {
    /// Returns the name, unless it is in the zone.
    pub fn outside(&self, name: Name) -> Result<Name, String> {
        if self.domain.zone_of(&name) { Err(format!("{name} is in the cluster's domain")) } else { Ok(name) }
    }

    /// Returns the labels to the left of the domain, in lower case. The name must be in the zone.
    pub fn relative_labels(&self, name: &Name) -> Vec<String> {
        let depth = name.iter().count() - self.domain.iter().count();
        name.iter().take(depth).map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
    }
}
