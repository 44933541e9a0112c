//! The Service that gives a Gateway its addresses, and the proxy a node port for each of the Gateway's ports.

use api_client::Key;
use api_types::{
    ApiObject as _,
    core::{Service, ServiceType},
};

use super::{GROUP, Gateway};
use crate::{PORTS, plan::backends::Port};

/// The annotation with which a Service requests addresses of the pool, or with `nodes` those of the nodes.
pub const ADDRESSES: &str = "rudder.io/load-balancer-addresses";
pub const MANAGER: &str = "rudder-gateway";
pub const SERVICE_MANAGER: &str = "app.kubernetes.io/managed-by";

/// A Gateway's name, unlike a Service's, may be long, have dots or start with a digit. Then a hash stands for it.
pub fn service_key(gateway: &Key) -> Key {
    let name = &gateway.name;
    if name.len() <= 55 && name.starts_with(|it: char| it.is_ascii_lowercase()) && !name.contains('.') {
        return Key::new(&gateway.namespace, format!("{name}-gateway"));
    }
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    let hash = hex::encode(&digest.as_ref()[..10]);
    Key::new(&gateway.namespace, format!("gateway-{hash}"))
}

pub fn owns(gateway: &Gateway, service: &Service) -> bool {
    // Backup tools such as Velero restore objects without their owner references.
    if service.metadata.owner_references.is_empty() {
        return service.label(SERVICE_MANAGER) == Some(MANAGER)
            && Key::from_object(service) == service_key(&gateway.key);
    }
    let mut owners = service.metadata.owner_references.iter();
    owners.any(|it| it.uid == gateway.metadata.uid && it.kind == "Gateway" && it.api_version.starts_with(GROUP))
}

/// Only these two types have their node ports allocated. An ExternalName Service may name any port, also another's.
pub fn node_port(service: &Service, port: u16) -> Option<u16> {
    if service.spec.type_ != ServiceType::LoadBalancer && service.spec.type_ != ServiceType::NodePort {
        return None;
    }
    let number = u16::try_from(Port::Number(port.into()).find(service)?.node_port).ok()?;
    (number != 0 && !PORTS.contains(&number)).then_some(number)
}
