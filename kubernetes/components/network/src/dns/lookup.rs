//! Resolves a name in the cluster's zone to the Service, endpoints or pod behind it.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use api_types::{
    ApiObject, Str,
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

/// An answer from more backends is built on a separate thread, so that other queries do not wait for it.
pub const LARGE_ANSWER: usize = 100;

/// One address and port behind a name.
pub struct Backend {
    pub address: IpAddr,
    /// `None` for a pod, and for a Service without ports.
    pub port: Option<u16>,
    /// The `hostname` of the endpoint, which may be empty. It is `None` for a cluster IP and for a pod.
    pub hostname: Option<Str>,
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

/// Like [`headless_size`], for the name at the end of a chain of ExternalName Services.
pub fn answer_size(cluster: &impl Cluster, zone: &Zone, name: &Name) -> usize {
    let mut name = name.clone();
    for _ in 0..=MAX_CNAME_CHAIN {
        if !zone.domain.zone_of(&name) {
            break;
        }
        let labels = zone.relative_labels(&name);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let Some(service) = whole_service(cluster, &labels) else { break };
        if service.spec.type_ != ServiceType::ExternalName {
            return headless_size(cluster, &labels);
        }
        let Ok(target) = Name::from_ascii(service.spec.external_name.as_str()) else { break };
        name = target;
    }
    0
}

/// Returns the most backends that these labels resolve to if they name a whole headless Service, and otherwise 0.
pub fn headless_size(cluster: &impl Cluster, labels: &[&str]) -> usize {
    let Some(service) = whole_service(cluster, labels).filter(|service| is_headless(service)) else { return 0 };
    let slices = cluster.slices(service.namespace(), service.name());
    slices.iter().map(|slice| slice.endpoints.len() * slice.ports.len().max(1)).sum()
}

fn whole_service(cluster: &impl Cluster, labels: &[&str]) -> Option<Arc<Service>> {
    let ([name, namespace, "svc"] | [_, _, name, namespace, "svc"]) = labels else { return None };
    cluster.service(namespace, name)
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
    match *labels {
        [] => resolve_service(cluster, &service, None),
        [hostname] => resolve_endpoints(cluster, &service, Some(hostname), None),
        [port, protocol] => {
            let [name, protocol] = [port, protocol].map(|label| label.strip_prefix('_').unwrap_or(label));
            resolve_service(cluster, &service, Some(NamedPort { name, protocol }))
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
    Resolved::Backends(vec![Backend { address, port: None, hostname: None }])
}

fn resolve_service(cluster: &impl Cluster, service: &Service, port: Option<NamedPort<'_>>) -> Resolved {
    if service.spec.type_ == ServiceType::ExternalName {
        let target = service.spec.external_name.as_str();
        let target = Name::from_ascii(target).ok().filter(|_| port.is_none() && target.parse::<IpAddr>().is_err());
        return target.map_or(Resolved::NxDomain, |mut target| {
            target.set_fqdn(true);
            Resolved::Cname(target)
        });
    }
    if is_headless(service) {
        return resolve_endpoints(cluster, service, None, port);
    }
    let mut backends = Vec::new();
    for exposed in
        service.spec.ports.iter().filter(|exposed| matches_port(port, &exposed.name, Some(&exposed.protocol)))
    {
        let port = u16::try_from(exposed.port).ok();
        backends.extend(objects::cluster_ips(service).map(|address| Backend { address, port, hostname: None }));
    }
    Resolved::if_any(backends)
}

/// Resolves to a Service's ready endpoints, or only to those with the given hostname.
fn resolve_endpoints(
    cluster: &impl Cluster,
    service: &Service,
    wanted_hostname: Option<&str>,
    port: Option<NamedPort<'_>>,
) -> Resolved {
    let mut backends = Vec::new();
    let slices = match wanted_hostname {
        Some(hostname) => cluster.slices_with_hostname(service.namespace(), service.name(), hostname),
        None => cluster.slices(service.namespace(), service.name()),
    };
    let wanted_address = wanted_hostname.and_then(dashed_address);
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
            // A label is formatted only for the endpoint that may have it.
            let may_match = !hostname.is_empty() || wanted_address == Some(address);
            if wanted_hostname
                .is_none_or(|wanted| may_match && wanted.eq_ignore_ascii_case(&endpoint_label(&hostname, address)))
            {
                backends.extend(ports.iter().map(|port| Backend {
                    address,
                    port: *port,
                    hostname: Some(hostname.clone()),
                }));
            }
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

/// Returns the addresses of an endpoint that is ready, each with the endpoint's `hostname`.
pub fn ready_addresses(endpoint: &Endpoint) -> impl Iterator<Item = (IpAddr, Str)> {
    let addresses = endpoint.addresses.iter().filter(|_| objects::is_ready(endpoint)).filter_map(|ip| ip.addr());
    addresses.map(|address| (address, endpoint.hostname.clone().unwrap_or_default()))
}

/// Returns an endpoint's label below the Service's name.
pub fn endpoint_label(hostname: &str, address: IpAddr) -> Cow<'_, str> {
    if !hostname.is_empty() {
        return hostname.into();
    }
    let dashed = address.to_string().replace(['.', ':'], "-");
    // A label must not end with a dash.
    if dashed.ends_with('-') { dashed + "0" } else { dashed }.into()
}
