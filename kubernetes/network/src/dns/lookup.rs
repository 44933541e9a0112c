//! Resolves a name in the cluster's zone to the Service, endpoints or pod behind it.

use std::net::IpAddr;

use api_types::{
    ApiObject,
    core::{Protocol, Service, ServiceType},
    discovery::Endpoint,
};
use hickory_proto::rr::Name;

use super::{
    cluster::{Cluster, dashed_address},
    zone::{PodNames, Zone},
};
use crate::objects;

/// The length of the longest CNAME chain that is followed.
pub const MAX_CNAME_CHAIN: usize = 10;

/// One address and port behind a name.
pub struct Backend {
    pub address: IpAddr,
    /// `None` for a pod, and for a Service without ports.
    pub port: Option<u16>,
    /// The target of its SRV record.
    pub name: Name,
}

pub enum Resolved {
    /// The list is empty for a name that exists only as the parent of others.
    Backends(Vec<Backend>),
    Cname(Name),
    NxDomain,
}

impl Resolved {
    fn if_any(backends: Vec<Backend>) -> Self {
        if backends.is_empty() { Self::NxDomain } else { Self::Backends(backends) }
    }
}

/// The port in a name such as `_http._tcp.web.default.svc.cluster.local`.
#[derive(Clone, Copy)]
struct NamedPort<'a> {
    name: &'a str,
    protocol: &'a str,
}

/// Returns the number of endpoints that the answer is built from, if the name is that of a whole headless Service.
pub fn endpoint_count(cluster: &impl Cluster, zone: &Zone, name: &Name) -> usize {
    let mut name = name.clone();
    for _ in 0..=MAX_CNAME_CHAIN {
        if !zone.domain.zone_of(&name) {
            break;
        }
        let labels = zone.relative_labels(&name);
        let ([service_name, namespace, _] | [_, _, service_name, namespace, _]) = &labels[..] else { break };
        let Some(service) = cluster.service(namespace, service_name) else { break };
        if is_headless(&service) {
            return cluster.slices(namespace, service_name).iter().map(|slice| slice.endpoints.len()).sum();
        }
        let Ok(target) = Name::from_ascii(service.spec.external_name.as_str()) else { break };
        name = target;
    }
    0
}

/// Resolves the labels to the left of the zone's domain.
pub fn resolve(cluster: &impl Cluster, zone: &Zone, labels: &[&str]) -> Resolved {
    let empty_non_terminal = || Resolved::Backends(Vec::new());
    let Some((kind, labels)) = labels.split_last() else { return empty_non_terminal() };
    if !matches!(*kind, "svc" | "pod") {
        return Resolved::NxDomain;
    }
    let Some((namespace, labels)) = labels.split_last() else { return empty_non_terminal() };
    if !cluster.has_namespace(namespace) {
        return Resolved::NxDomain;
    }
    let Some((name, labels)) = labels.split_last() else { return empty_non_terminal() };
    if *kind == "pod" {
        return if labels.is_empty() { resolve_pod(cluster, zone, namespace, name) } else { Resolved::NxDomain };
    }
    let Some(service) = cluster.service(namespace, name) else { return Resolved::NxDomain };
    let domain =
        ["svc", namespace, name].iter().try_fold(zone.domain.clone(), |name, label| name.prepend_label(*label));
    let Ok(domain) = domain else { return Resolved::NxDomain };
    match *labels {
        [] => resolve_service(cluster, &service, &domain, None),
        [hostname] => resolve_endpoints(cluster, &service, &domain, Some(hostname), None),
        [port, protocol] => {
            let [name, protocol] = [port, protocol].map(|label| label.strip_prefix('_').unwrap_or(label));
            resolve_service(cluster, &service, &domain, Some(NamedPort { name, protocol }))
        }
        _ => Resolved::NxDomain,
    }
}

fn resolve_pod(cluster: &impl Cluster, zone: &Zone, namespace: &str, name: &str) -> Resolved {
    let Some(address) = dashed_address(name) else { return Resolved::NxDomain };
    let exists = match zone.pods {
        PodNames::Off => false,
        PodNames::Unverified => true,
        PodNames::Verified => cluster.pods_at(address).iter().any(|pod| pod.namespace() == namespace),
    };
    if !exists {
        return Resolved::NxDomain;
    }
    Resolved::Backends(vec![Backend { address, port: None, name: zone.domain.clone() }])
}

fn resolve_service(cluster: &impl Cluster, service: &Service, domain: &Name, port: Option<NamedPort<'_>>) -> Resolved {
    if service.spec.type_ == ServiceType::ExternalName {
        let target = service.spec.external_name.as_str();
        let target = Name::from_ascii(target).ok().filter(|_| port.is_none() && target.parse::<IpAddr>().is_err());
        return target.map_or(Resolved::NxDomain, |mut target| {
            target.set_fqdn(true);
            Resolved::Cname(target)
        });
    }
    if is_headless(service) {
        return resolve_endpoints(cluster, service, domain, None, port);
    }
    let mut backends = Vec::new();
    for exposed in
        service.spec.ports.iter().filter(|exposed| matches_port(port, &exposed.name, Some(&exposed.protocol)))
    {
        let port = u16::try_from(exposed.port).ok();
        backends.extend(objects::cluster_ips(service).map(|address| Backend { address, port, name: domain.clone() }));
    }
    Resolved::if_any(backends)
}

/// Resolves to a Service's ready endpoints, or only to those with the given hostname.
fn resolve_endpoints(
    cluster: &impl Cluster,
    service: &Service,
    domain: &Name,
    wanted_hostname: Option<&str>,
    port: Option<NamedPort<'_>>,
) -> Resolved {
    let mut backends = Vec::new();
    let slices = match wanted_hostname {
        Some(hostname) => cluster.slices_with_hostname(service.namespace(), service.name(), hostname),
        None => cluster.slices(service.namespace(), service.name()),
    };
    for slice in slices {
        let mut ports: Vec<Option<u16>> = Vec::new();
        for exposed in &slice.ports {
            if matches_port(port, exposed.name.as_deref().unwrap_or_default(), exposed.protocol.as_ref()) {
                ports.push(exposed.port.and_then(|port| u16::try_from(port).ok()));
            }
        }
        if slice.ports.is_empty() && port.is_none() {
            ports.push(None);
        }
        for (address, hostname) in slice.endpoints.iter().flat_map(ready_addresses) {
            if wanted_hostname.is_some_and(|wanted| !wanted.eq_ignore_ascii_case(&hostname)) {
                continue;
            }
            let Ok(name) = domain.prepend_label(hostname.as_str()) else { continue };
            backends.extend(ports.iter().map(|port| Backend { address, port: *port, name: name.clone() }));
        }
    }
    Resolved::if_any(backends)
}

fn is_headless(service: &Service) -> bool {
    service.spec.cluster_ip.as_str() == "None"
}

fn matches_port(wanted: Option<NamedPort<'_>>, name: &str, protocol: Option<&Protocol>) -> bool {
    let protocol = objects::protocol_or_tcp(protocol).as_str();
    wanted.is_none_or(|wanted| name.eq_ignore_ascii_case(wanted.name) && protocol.eq_ignore_ascii_case(wanted.protocol))
}

/// Returns the addresses of an endpoint that is ready, each with its label below the Service's name.
pub fn ready_addresses(endpoint: &Endpoint) -> impl Iterator<Item = (IpAddr, String)> {
    let addresses = endpoint.addresses.iter().filter(|_| objects::is_ready(endpoint)).filter_map(|ip| ip.addr());
    addresses.map(|address| (address, hostname(endpoint, address)))
}

fn hostname(endpoint: &Endpoint, address: IpAddr) -> String {
    match endpoint.hostname.as_deref().unwrap_or_default() {
        "" => {
            let dashed = address.to_string().replace(['.', ':'], "-");
            // A label must not end with a dash.
            if dashed.ends_with('-') { dashed + "0" } else { dashed }
        }
        name => name.to_owned(),
    }
}
