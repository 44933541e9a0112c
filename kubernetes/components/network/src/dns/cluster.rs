//! The lookups that DNS makes in the cluster's objects, and the informer indexes behind them.

use std::{net::IpAddr, sync::Arc};

use api_client::{Client, Informer};
use api_types::{
    ApiObject, Ip, Str,
    core::{Namespace, Pod, Service},
    discovery::EndpointSlice,
};

use super::zone::PodNames;
use crate::objects::{self, PodSource};

/// The objects that the zone's names come from.
pub trait Cluster {
    /// Until this is true, a name that is not found may still exist.
    fn has_synced(&self) -> bool;
    fn has_namespace(&self, name: &str) -> bool;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>>;
    /// Returns at least those slices of the Service that have an endpoint with this hostname.
    fn slices_with_hostname(&self, namespace: &str, service: &str, _hostname: &str) -> Vec<Arc<EndpointSlice>> {
        self.slices(namespace, service)
    }
    fn services_at(&self, address: IpAddr) -> Vec<Arc<Service>>;
    fn slices_at(&self, address: IpAddr) -> Vec<Arc<EndpointSlice>>;
    fn pods_at(&self, address: IpAddr) -> Vec<Arc<Pod>>;
    /// The zone's serial number, which grows with each change.
    fn serial(&self) -> u32;
}

/// Parses the address in a label such as `10-1-2-3`.
pub fn dashed_address(label: &str) -> Option<IpAddr> {
    let is_ipv4 = label.matches('-').count() == 3 && !label.contains("--");
    label.replace('-', if is_ipv4 { "." } else { ":" }).parse().ok()
}

/// Adds the Service's slices in which `label` is the name of an endpoint without a hostname: its address with dashes.
pub fn with_unnamed(
    cluster: &impl Cluster,
    mut named: Vec<Arc<EndpointSlice>>,
    namespace: &str,
    service: &str,
    label: &str,
) -> Vec<Arc<EndpointSlice>> {
    let mut by_address = dashed_address(label).map_or_else(Vec::new, |address| cluster.slices_at(address));
    by_address.retain(|slice| slice.namespace() == namespace && objects::service_name(slice) == Some(service));
    by_address.retain(|slice| !named.iter().any(|named| Arc::ptr_eq(named, slice)));
    named.extend(by_address);
    named
}

/// The shared informers. An index is built by the first query that needs it, so an unused one takes no memory.
pub struct Informers {
    namespaces: Informer<Namespace>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    /// Pods are watched only for [`PodNames::Verified`].
    pods: Option<Informer<Pod>>,
}

impl Informers {
    pub fn new(client: &Client, pods: PodNames) -> Self {
        Self {
            namespaces: client.informer(),
            services: client.informer(),
            slices: client.informer(),
            pods: (pods == PodNames::Verified).then(|| PodSource::PodNetworks.informer(client)),
        }
    }
}

fn index_values<'a>(addresses: impl IntoIterator<Item = &'a Ip>) -> Vec<Str> {
    addresses.into_iter().map(|ip| ip.as_str().into()).collect()
}

fn services_by_address(service: &Service) -> Vec<Str> {
    index_values(&service.spec.cluster_ips)
}

fn slices_by_address(slice: &EndpointSlice) -> Vec<Str> {
    index_values(slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses))
}

fn pods_by_address(pod: &Pod) -> Vec<Str> {
    index_values(pod.status.pod_ips.iter().map(|entry| &entry.ip))
}

/// The values have the form `namespace/service/hostname`.
pub fn slices_by_hostname(slice: &EndpointSlice) -> Vec<Str> {
    let Some(service) = objects::service_name(slice) else { return Vec::new() };
    let hostnames = slice.endpoints.iter().filter_map(|endpoint| endpoint.hostname.as_ref());
    hostnames.map(|hostname| format!("{}/{service}/{hostname}", slice.namespace()).into()).collect()
}

impl Cluster for Informers {
    fn has_synced(&self) -> bool {
        self.namespaces.has_synced()
            && self.services.has_synced()
            && self.slices.has_synced()
            && self.pods.as_ref().is_none_or(Informer::has_synced)
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.get("", name).is_some()
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.services.get(namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        objects::service_slices(&self.slices, namespace, service)
    }

    fn slices_with_hostname(&self, namespace: &str, service: &str, hostname: &str) -> Vec<Arc<EndpointSlice>> {
        let named = self.slices.by_index(slices_by_hostname, &format!("{namespace}/{service}/{hostname}"));
        with_unnamed(self, named, namespace, service, hostname)
    }

    fn services_at(&self, address: IpAddr) -> Vec<Arc<Service>> {
        self.services.by_index(services_by_address, &address.to_string())
    }

    fn slices_at(&self, address: IpAddr) -> Vec<Arc<EndpointSlice>> {
        self.slices.by_index(slices_by_address, &address.to_string())
    }

    fn pods_at(&self, address: IpAddr) -> Vec<Arc<Pod>> {
        self.pods.as_ref().map_or_else(Vec::new, |pods| pods.by_index(pods_by_address, &address.to_string()))
    }

    fn serial(&self) -> u32 {
        // Serial numbers are compared modulo 2^32.
        (self.services.revision().max(self.slices.revision()) & u64::from(u32::MAX)) as u32
    }
}
