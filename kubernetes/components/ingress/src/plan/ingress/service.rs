//! The Service and port that a backend stands for.

use api_types::{
    IntOrString,
    core::{Protocol, Service, ServicePort, ServiceType},
    networking::{Ingress, ServiceBackendPort},
};

use super::nginx;
use crate::plan::{
    Lookup,
    backends::{Destination, Port, Wanted, external_port},
    settings::Settings,
};

/// Returns the Service's port that Rudder's controller uses for a backend of this Ingress. With the semantics of
/// ingress-nginx, the backend may also name a port's `targetPort`.
pub fn backend_port<'a>(
    ingress: &Ingress,
    wanted: &ServiceBackendPort,
    service: &'a Service,
) -> Option<&'a ServicePort> {
    let has_target = |port: &&ServicePort| match &port.target_port {
        IntOrString::Int(number) => wanted.name.is_empty() && *number == wanted.number,
        IntOrString::String(name) => *name == wanted.name,
    };
    let by_target = || service.spec.ports.iter().filter(|port| port.protocol == Protocol::TCP).find(has_target);
    Port::from(wanted).find(service).or_else(|| by_target().filter(|_| nginx::applies_to(ingress)))
}

/// Whether the backend is an ExternalName Service whose `targetPort` differs from its port.
pub fn has_external_target_port(wanted: &Wanted, lookup: &dyn Lookup) -> bool {
    let Destination::Service(key, port) = &wanted.destination else { return false };
    let alias = lookup.service(key).filter(|service| service.spec.type_ == ServiceType::ExternalName);
    alias.is_some_and(|alias| external_port(&alias, port, true) != external_port(&alias, port, false))
}

/// Returns the Service in the cluster that an ExternalName Service names, if it exists and has the port.
pub fn alias_target(wanted: &Wanted, settings: &Settings, lookup: &dyn Lookup) -> Option<Wanted> {
    let Destination::Service(key, port) = &wanted.destination else { return None };
    let alias = lookup.service(key).filter(|service| service.spec.type_ == ServiceType::ExternalName)?;
    let port = external_port(&alias, port, wanted.uses_target_port).map_or_else(|| port.clone(), Port::Number);
    let mut host = alias.spec.external_name.as_str();
    // Plans without the cluster's domain only produce warnings, so they accept any domain.
    if settings.cluster_domain.is_empty()
        && let Some((end, _)) = host.match_indices('.').nth(2)
    {
        host = &host[..end];
    }
    let service = settings.service_of(host)?;
    let is_aliased = service.namespace != key.namespace;
    let target = Wanted { is_aliased, ..Wanted::service(service, port) };
    target.check(lookup).is_ok().then_some(target)
}
