//! The backends that routes name, and their endpoints.

use std::{collections::BTreeSet, fmt, net::SocketAddr, sync::Arc};

use api_client::Key;
use api_types::{
    IntOrString,
    core::{Protocol, Service, ServiceAffinity, ServicePort, ServiceType},
    discovery::{AddressType, Endpoint, EndpointSlice},
    networking::ServiceBackendPort,
};

use super::Lookup;
use crate::config::{Backend, BackendTls, Trust};

#[derive(Clone, Debug, PartialEq)]
pub struct Wanted {
    pub destination: Destination,
    /// Without it, the port's `appProtocol` decides.
    pub is_http2: Option<bool>,
    /// Without it, a port whose `appProtocol` implies TLS gets TLS without a check of the certificate.
    pub tls: Option<BackendTls>,
    /// Whether the client's own bytes are passed on, to which no TLS may be added.
    pub is_opaque: bool,
    /// Whether an ExternalName Service is reached at its `targetPort`, as in ingress-nginx.
    pub uses_target_port: bool,
    /// Whether another namespace's ExternalName leads here. Only the pods whose policies admit the proxy are used then.
    pub is_aliased: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Destination {
    /// It may have the type ExternalName.
    Service(Key, Port),
    /// A name outside the cluster, or an address.
    External(String, u16),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Port {
    Name(String),
    Number(i32),
}

impl From<&ServiceBackendPort> for Port {
    fn from(port: &ServiceBackendPort) -> Self {
        port.name.non_empty().map_or(Self::Number(port.number), |name| Self::Name(name.to_owned()))
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Number(number) => number.fmt(f),
        }
    }
}

impl Port {
    /// The Service's TCP port with this name or number.
    pub fn find<'a>(&self, service: &'a Service) -> Option<&'a ServicePort> {
        service.spec.ports.iter().filter(|port| port.protocol == Protocol::TCP).find(|port| match self {
            Self::Name(name) => port.name == name.as_str(),
            Self::Number(number) => port.port == *number,
        })
    }
}

impl Wanted {
    pub fn service(key: Key, port: Port) -> Self {
        Self {
            destination: Destination::Service(key, port),
            is_http2: None,
            tls: None,
            is_opaque: false,
            is_aliased: false,
            uses_target_port: false,
        }
    }

    pub fn external(host: &str, port: u16) -> Self {
        Self {
            destination: Destination::External(host.to_owned(), port),
            is_http2: None,
            tls: None,
            is_opaque: false,
            is_aliased: false,
            uses_target_port: false,
        }
    }

    pub(crate) fn service_key(&self) -> Option<&Key> {
        match &self.destination {
            Destination::Service(key, _) => Some(key),
            Destination::External(..) => None,
        }
    }

    /// `NAMESPACE/SERVICE:PORT` or `HOST:PORT`, and what else tells it from others.
    pub(super) fn name(&self) -> String {
        let mut name = match &self.destination {
            Destination::Service(key, port) => format!("{key}:{port}"),
            Destination::External(host, port) => format!("{host}:{port}"),
        };
        name.push_str(self.is_http2.map_or("", |is_http2| if is_http2 { "+h2" } else { "+h1" }));
        name.push_str(if self.is_opaque { "+opaque" } else { "" });
        name.push_str(if self.uses_target_port { "+target" } else { "" });
        name.push_str(if self.is_aliased { "+aliased" } else { "" });
        if let Some(tls) = &self.tls {
            let digest = ring::digest::digest(&ring::digest::SHA256, format!("{tls:?}").as_bytes());
            name.push_str("+tls-");
            name.push_str(&hex::encode(&digest.as_ref()[..16]));
        }
        name
    }

    /// Whether the Service and its port exist. The error is the message of an event, and the requests get 503.
    pub fn check(&self, lookup: &dyn Lookup) -> Result<(), String> {
        self.resolve(self.service_key().and_then(|key| lookup.service(key)).as_deref(), &[]).map(drop)
    }

    /// `service` and `slices` are those of [`Self::service_key`].
    pub fn resolve(&self, service: Option<&Service>, slices: &[Arc<EndpointSlice>]) -> Result<Backend, String> {
        let mut backend = match &self.destination {
            Destination::External(host, port) => {
                Backend { external: Some((host.clone(), *port)), ..Backend::default() }
            }
            Destination::Service(Key { name, .. }, port) => {
                let service = service.ok_or_else(|| format!("there is no Service {name}"))?;
                of_service(service, port, self.uses_target_port, slices)
                    .map_err(|cause| format!("the Service {name} {cause}"))?
            }
        };
        backend.is_http2 = self.is_http2.unwrap_or(backend.is_http2);
        backend.tls = self.tls.clone().or(backend.tls).filter(|_| !self.is_opaque);
        Ok(backend)
    }
}

/// The error is the end of a sentence about the Service.
fn of_service(
    service: &Service,
    wanted: &Port,
    uses_target_port: bool,
    slices: &[Arc<EndpointSlice>],
) -> Result<Backend, String> {
    let port = wanted.find(service);
    let no_port = || format!("has no TCP port {wanted}");
    let protocol = port.and_then(|port| port.app_protocol.as_deref());
    let mut backend = Backend {
        is_http2: matches!(protocol, Some("kubernetes.io/h2c" | "h2c" | "grpc" | "grpcs")),
        has_affinity: service.spec.session_affinity == ServiceAffinity::ClientIP,
        ..Backend::default()
    };
    if service.spec.type_ == ServiceType::ExternalName {
        let host = service.spec.external_name.trim_end_matches('.');
        // Reached by its name, a Service's pods on this node would not be checked against their NetworkPolicies.
        if host.split('.').skip(2).any(|label| label == "svc") {
            let unless = "unless it is an Ingress's, that Service and port exist, and isolate-namespaces is off";
            return Err(format!("is an alias of {host}, but an ExternalName must be outside the cluster {unless}"));
        }
        let number = external_port(service, wanted, uses_target_port).ok_or_else(no_port)?;
        backend.external = Some((host.to_owned(), u16::try_from(number).map_err(|_| no_port())?));
    } else {
        backend.endpoints = endpoints(service, port.ok_or_else(no_port)?, slices);
    }
    if matches!(protocol, Some("https" | "grpcs" | "kubernetes.io/wss")) {
        let server_name = backend.external.as_ref().map(|(host, _)| host.clone());
        backend.tls = Some(BackendTls { server_name, trust: Trust::Unverified, ..BackendTls::default() });
    }
    Ok(backend)
}

/// The port at which an ExternalName Service is reached. Such a Service need not list its ports.
pub fn external_port(service: &Service, wanted: &Port, uses_target_port: bool) -> Option<i32> {
    match (wanted.find(service), wanted) {
        (Some(ServicePort { target_port: IntOrString::Int(target @ 1..), .. }), _) if uses_target_port => Some(*target),
        (Some(port), _) => Some(port.port),
        (None, Port::Number(number)) => Some(*number),
        (None, Port::Name(_)) => None,
    }
}

fn endpoints(service: &Service, port: &ServicePort, slices: &[Arc<EndpointSlice>]) -> Vec<SocketAddr> {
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
    let ready = addresses(|endpoint| endpoint.conditions.ready != Some(false));
    if !ready.is_empty() {
        return ready;
    }
    // As in kube-proxy, terminating pods that still serve are the last resort.
    addresses(|it| it.conditions.serving == Some(true) && it.conditions.terminating == Some(true))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::fixture::decode;

    fn resolved(port: Port, spec: Value, slices: &[Arc<EndpointSlice>]) -> Result<Backend, String> {
        let service: Arc<Service> = decode(&json!({"spec": spec}));
        Wanted::service(Key::new("a", "web"), port).resolve(Some(&service), slices)
    }

    #[test]
    fn terminating_endpoints_are_the_last_resort_and_the_first_family_counts() {
        let slice = |family: &str, address: &str, conditions: Value| -> Arc<EndpointSlice> {
            let endpoints = json!([{"addresses": [address], "conditions": conditions}]);
            decode(&json!({"addressType": family, "endpoints": endpoints, "ports": [{"name": "", "port": 8080}]}))
        };
        let slices = [
            slice("IPv6", "fd00::1", json!({})),
            slice("IPv4", "10.0.0.1", json!({"ready": true})),
            slice("IPv6", "fd00::2", json!({"ready": false, "serving": true, "terminating": true})),
            slice("IPv6", "fd00::3", json!({"ready": false})),
        ];
        let spec = json!({"ipFamilies": ["IPv6", "IPv4"], "ports": [{"port": 80, "protocol": "TCP"}]});
        let endpoints =
            |slices: &[_]| format!("{:?}", resolved(Port::Number(80), spec.clone(), slices).unwrap().endpoints);
        assert_eq!(endpoints(&slices), "[[fd00::1]:8080]");
        assert_eq!(endpoints(&slices[2..]), "[[fd00::2]:8080]");
    }

    #[test]
    fn an_external_name_needs_no_ports_and_is_outside_the_cluster() {
        let external = |port, name: &str| {
            resolved(port, json!({"type": "ExternalName", "externalName": name}), &[]).map(|it| it.external.unwrap())
        };
        assert_eq!(external(Port::Number(8080), "svc.example.com."), Ok(("svc.example.com".into(), 8080)));
        assert!(external(Port::Name("http".into()), "example.com").unwrap_err().contains("no TCP port http"));
        assert!(external(Port::Number(80), "db.other.svc.cluster.local").unwrap_err().contains("outside the cluster"));
    }

    #[test]
    fn an_app_protocol_adds_tls_except_to_passthrough() {
        let service = decode(&json!({"spec": {"ports": [{"port": 443, "protocol": "TCP", "appProtocol": "https"}]}}));
        let has_tls = |is_opaque| {
            let wanted = Wanted { is_opaque, ..Wanted::service(Key::new("a", "web"), Port::Number(443)) };
            wanted.resolve(Some(&service), &[]).unwrap().tls.is_some()
        };
        assert_eq!([has_tls(false), has_tls(true)], [true, false]);
    }

    #[test]
    fn backends_that_differ_in_protocol_or_trust_have_different_names() {
        let plain = Wanted::service(Key::new("a", "web"), Port::Number(80));
        let with = |trust| Wanted { tls: Some(BackendTls { trust, ..BackendTls::default() }), ..plain.clone() };
        let all =
            [with(Trust::System), with(Trust::Unverified), Wanted { is_http2: Some(true), ..plain.clone() }, plain];
        assert_eq!(BTreeSet::from_iter(all.iter().map(Wanted::name)).len(), all.len());
    }

    #[test]
    fn an_external_name_is_reached_at_its_target_port_only_on_request() {
        for (target, expected) in [(json!(8080), 8080), (json!("http"), 80), (json!(0), 80)] {
            let ports = json!([{"port": 80, "targetPort": target, "protocol": "TCP"}]);
            let spec = json!({"type": "ExternalName", "externalName": "nas.test", "ports": ports});
            let service: Arc<Service> = decode(&json!({"spec": spec}));
            let port = |uses_target_port| {
                let wanted = Wanted { uses_target_port, ..Wanted::service(Key::new("a", "web"), Port::Number(80)) };
                wanted.resolve(Some(&service), &[]).unwrap().external.unwrap().1
            };
            assert_eq!([port(false), port(true)], [80, expected]);
        }
    }
}
