//! The endpoints of the Services that routes name.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::SocketAddr,
    sync::Arc,
};

use api_client::Key;
use api_types::{
    core::{self, Protocol, Service, ServiceAffinity, ServiceType},
    discovery::{AddressType, Endpoint, EndpointSlice},
    networking::ServiceBackendPort,
};
use tracing::warn;

use crate::config::Backend;

/// The endpoints and ports of EndpointSlices that are read for one namespace. Each port of a Service that a route names
/// reads all slices again.
const MAX_ENTRIES: usize = 500_000;

pub struct ServicePort {
    pub service: Key,
    pub port: ServiceBackendPort,
    /// Those that have a route to it.
    pub ingresses: BTreeSet<Key>,
}

impl ServicePort {
    /// The error is the message of an event.
    pub fn find<'a>(&self, service: Option<&'a Service>) -> Result<&'a core::ServicePort, String> {
        let name = &self.service.name;
        let service = service.ok_or_else(|| format!("there is no Service {name}"))?;
        if service.spec.type_ == ServiceType::ExternalName {
            return Err(format!("the Service {name} has the type ExternalName, which is not supported"));
        }
        let mut ports = service.spec.ports.iter().filter(|port| port.protocol == Protocol::TCP);
        let found = match self.port.name.non_empty() {
            Some(wanted) => ports.find(|port| port.name == wanted).ok_or(wanted.to_owned()),
            None => ports.find(|port| port.port == self.port.number).ok_or(self.port.number.to_string()),
        };
        let port = found.map_err(|port| format!("the Service {name} has no TCP port {port}"))?;
        match port.app_protocol.as_deref() {
            Some(protocol @ ("https" | "grpcs" | "kubernetes.io/wss")) => {
                Err(format!("the Service {name} has the appProtocol {protocol}, but TLS to backends is not supported"))
            }
            _ => Ok(port),
        }
    }
}

/// The backend of each of `ports` that exists and is within its namespace's limit. `read` returns a Service with its
/// EndpointSlices.
pub fn resolve(
    ports: &BTreeMap<String, ServicePort>,
    read: impl Fn(&Key) -> Option<(Arc<Service>, Vec<Arc<EndpointSlice>>)>,
) -> BTreeMap<String, Backend> {
    let mut entries: HashMap<&str, usize> = HashMap::new();
    let backends = ports.iter().filter_map(|(name, wanted)| {
        let entries = entries.entry(&wanted.service.namespace).or_default();
        let (service, slices) = (*entries <= MAX_ENTRIES).then(|| read(&wanted.service))??;
        *entries += slices.iter().map(|slice| 1 + slice.endpoints.len() + slice.ports.len()).sum::<usize>();
        if *entries > MAX_ENTRIES {
            warn!(
                backend = name,
                limit = MAX_ENTRIES,
                "too many endpoints in a namespace: its further backends get 503"
            );
            return None;
        }
        Some((name.clone(), backend(&service, wanted.find(Some(&service)).ok()?, &slices)))
    });
    backends.collect()
}

pub fn backend(service: &Service, port: &core::ServicePort, slices: &[Arc<EndpointSlice>]) -> Backend {
    let addresses = |is_usable: fn(&Endpoint) -> bool| -> Vec<SocketAddr> {
        let mut addresses = BTreeSet::new();
        for slice in slices.iter().filter(|slice| slice.address_type != AddressType::FQDN) {
            let target = slice.ports.iter().find(|target| target.name.as_deref().unwrap_or_default() == &*port.name);
            let Some(target) = target.and_then(|target| u16::try_from(target.port?).ok()) else { continue };
            let usable = slice.endpoints.iter().filter(|endpoint| is_usable(endpoint));
            addresses.extend(usable.filter_map(|it| Some(SocketAddr::new(it.addresses.first()?.addr()?, target))));
        }
        // A pod of a dual-stack Service is listed in both families, but may listen only in the first.
        let wants_ipv6 = service.spec.ip_families.first().is_some_and(|family| family.as_str() == "IPv6");
        let (primary, other): (Vec<_>, _) = addresses.into_iter().partition(|it| it.is_ipv6() == wants_ipv6);
        if primary.is_empty() { other } else { primary }
    };
    let mut endpoints = addresses(|endpoint| endpoint.conditions.ready != Some(false));
    // As in kube-proxy, terminating pods that still serve are the last resort.
    if endpoints.is_empty() {
        endpoints = addresses(|it| it.conditions.serving == Some(true) && it.conditions.terminating == Some(true));
    }
    Backend {
        endpoints,
        is_http2: matches!(port.app_protocol.as_deref(), Some("kubernetes.io/h2c" | "h2c" | "grpc")),
        has_affinity: service.spec.session_affinity == ServiceAffinity::ClientIP,
    }
}
