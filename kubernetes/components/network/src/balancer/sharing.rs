//! Which Services may share a pool address. The rules are MetalLB's: they have the same sharing key and no port in
//! common, and with the traffic policy `Local` they have the same selector.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use api_client::Key;
use api_types::core::Service;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::{
    nodes::is_local,
    request::{self, SHARING_KEY},
};
use crate::objects;

/// What all Services of an address have in common.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    key: Option<&'a str>,
    /// It is empty with the traffic policy `Cluster`.
    selector: BTreeMap<&'a str, &'a str>,
}

impl<'a> Group<'a> {
    fn of(service: &'a Service) -> Self {
        let selector = service.spec.selector.iter().filter(|_| is_local(service));
        Self {
            key: request::sharing_key(service),
            selector: selector.map(|(name, value)| (name.as_str(), value.as_str())).collect(),
        }
    }
}

/// The Service's ports, such as `53/UDP`.
fn ports(service: &Service) -> BTreeSet<String> {
    let ports = service.spec.ports.iter();
    ports.map(|port| format!("{}/{}", port.port, objects::protocol_or_tcp(&port.protocol))).collect()
}

/// A record of all that decides with whom the Service can share, for its status. It is empty without a sharing key.
///
/// When two Services no longer fit on one address, the record shows which of them has changed. That one must leave,
/// or an older Service could take a port or the address from another namespace.
pub fn terms(service: &Service) -> String {
    let group = Group::of(service);
    let Some(key) = group.key else { return String::new() };
    let text = json!([key, group.selector, ports(service)]).to_string();
    let hash = STANDARD.encode(digest(&SHA256, text.as_bytes()));
    format!("Granted for the sharing key, ports and selector with the SHA-256 digest {hash}")
}

/// The Services on each address.
#[derive(Default)]
pub struct Holders<'a>(BTreeMap<IpAddr, Address<'a>>);

#[derive(Default)]
struct Address<'a> {
    by_group: BTreeMap<Group<'a>, Vec<&'a Service>>,
    by_port: BTreeMap<String, Vec<&'a Service>>,
}

impl<'a> Holders<'a> {
    pub fn add(&mut self, address: IpAddr, service: &'a Service) {
        let holders = self.0.entry(address).or_default();
        holders.by_group.entry(Group::of(service)).or_default().push(service);
        for port in ports(service) {
            holders.by_port.entry(port).or_default().push(service);
        }
    }

    /// Adds a Service that has the address from elsewhere than the pool, and so shares it with nobody.
    pub fn add_outsider(&mut self, address: IpAddr, service: &'a Service) {
        self.0.entry(address).or_default().by_group.entry(Group::default()).or_default().push(service);
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.0.keys().copied()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains_key(&address)
    }

    /// Says why the Service cannot have the address, in words that follow the address. It does not tell another
    /// Service's sharing key.
    pub fn conflict(&self, address: IpAddr, service: &Service) -> Option<String> {
        let holders = self.0.get(&address)?;
        let other = |services: &[&Service]| {
            services.iter().find(|other| !std::ptr::eq(**other, service)).map(|other| Key::from_object(*other))
        };
        let own = Group::of(service);
        let of_group = |(group, services): (&Group<'_>, &Vec<&Service>)| {
            let other = other(services)?;
            if group.key.is_none() {
                Some(format!("belongs to {other}, which does not share it"))
            } else if group.key != own.key {
                Some(format!("belongs to {other}, which shares it only with the same {}", SHARING_KEY[0]))
            } else if group.selector != own.selector {
                Some(format!(
                    "belongs to {other}, and both need externalTrafficPolicy Cluster, or Local with the same selector"
                ))
            } else {
                None
            }
        };
        let of_port = |port: String| {
            let other = other(holders.by_port.get(&port)?)?;
            Some(format!("has its port {port} in use by {other}"))
        };
        holders.by_group.iter().find_map(of_group).or_else(|| ports(service).into_iter().find_map(of_port))
    }
}
