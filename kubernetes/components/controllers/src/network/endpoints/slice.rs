//! What the two controllers that write EndpointSlices have in common.

use std::{net::IpAddr, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Labels, List, Str,
    discovery::{AddressType, EndpointPort, EndpointSlice},
    meta::ObjectMeta,
};

use crate::runner::{View, Watch};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";

/// A controller, by the name that it puts into the `managed-by` label of its slices.
#[derive(Clone, Copy)]
pub struct SliceManager(pub &'static str);

impl SliceManager {
    /// Queues a Service when one of this manager's slices for it changes.
    pub fn watch(self) -> Watch {
        Watch::new(move |delta: &Delta<EndpointSlice>, _: &View| {
            let managed = delta.states().filter(|slice| self.manages(slice));
            let mut keys: Vec<Key> = managed.filter_map(service_key).collect();
            keys.dedup();
            keys
        })
    }

    /// This manager's slices for a Service, without those that are being deleted.
    pub fn slices_of(self, service: &Key, view: &View) -> Vec<Arc<EndpointSlice>> {
        let mut slices = view.by_index::<EndpointSlice>(slices_by_service, &service.to_string());
        slices.retain(|slice| self.manages(slice) && !slice.is_deleted());
        slices
    }

    /// A slice without endpoints. The owner is the Service, or the Endpoints of the same name.
    pub fn new_slice(
        self,
        owner: &dyn ApiObject,
        mut labels: Labels,
        address_type: AddressType,
        ports: List<EndpointPort>,
    ) -> EndpointSlice {
        labels.insert(SERVICE_NAME_LABEL, &owner.metadata().name);
        labels.insert(MANAGED_BY_LABEL, self.0);
        let metadata = ObjectMeta {
            generate_name: format!("{}-", owner.name()).into(),
            namespace: owner.metadata().namespace.clone(),
            labels,
            owner_references: [owner.controller_reference()].into(),
            ..ObjectMeta::default()
        };
        EndpointSlice { metadata, address_type, endpoints: Vec::new().into(), ports, ..EndpointSlice::default() }
    }

    fn manages(self, slice: &EndpointSlice) -> bool {
        slice.label(MANAGED_BY_LABEL) == Some(self.0)
    }
}

fn service_key(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(slice.namespace(), slice.label(SERVICE_NAME_LABEL)?))
}

#[inline(never)]
fn slices_by_service(slice: &EndpointSlice) -> Vec<Str> {
    service_key(slice).map(|key| key.to_string().into()).into_iter().collect()
}

pub fn address_type(address: IpAddr) -> AddressType {
    if address.is_ipv4() { AddressType::IPv4 } else { AddressType::IPv6 }
}

/// A list of ports without its order.
pub type PortSet = Vec<(Str, Option<i32>, Str, Str)>;

pub fn port_set(ports: &[EndpointPort]) -> PortSet {
    let fields = ports.iter().map(|port| {
        let name = port.name.clone();
        let app_protocol = port.app_protocol.clone();
        let protocol = port.protocol.as_ref().map_or("", |protocol| protocol.as_str());
        (name.unwrap_or_default(), port.port, protocol.into(), app_protocol.unwrap_or_default())
    });
    let mut fields: PortSet = fields.collect();
    fields.sort_unstable();
    fields
}

/// Whether both lists have the same ports, in any order.
pub fn has_same_ports(one: &[EndpointPort], other: &[EndpointPort]) -> bool {
    one == other || port_set(one) == port_set(other)
}
