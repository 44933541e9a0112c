//! The cluster's objects as DNS looks for them, from caches.

use std::{net::IpAddr, sync::Arc};

use api_client::{Cache, Caches, Index, resource};
use schema::{Object, ObjectExt};

use super::answer::{Cluster, PodNames, dashed_address};
use crate::services::service_of;

pub struct Cached {
    namespaces: Arc<Cache>,
    services: Arc<Cache>,
    slices: Arc<Cache>,
    pods: Option<(Arc<Cache>, Index)>,
    slices_of: Index,
    /// By `namespace/service/hostname`.
    slices_naming: Index,
    services_at: Index,
    slices_at: Index,
}

impl Cached {
    pub fn new(caches: &Caches, pods: PodNames) -> Self {
        let services = caches.of(&resource::SERVICES);
        let slices = caches.of(&resource::ENDPOINT_SLICES);
        Self {
            namespaces: caches.of(&resource::NAMESPACES),
            slices_of: slices.index(|slice| service_of(slice).map(|key| key.to_string()).into_iter().collect()),
            slices_naming: slices.index(|slice| {
                let Some(service) = service_of(slice) else { return Vec::new() };
                let hostnames = slice.items("/endpoints").iter().filter_map(|endpoint| endpoint["hostname"].as_str());
                hostnames.map(|hostname| format!("{service}/{hostname}")).collect()
            }),
            services_at: services.index(|service| texts(service.items("/spec/clusterIPs"))),
            slices_at: slices.index(|slice| {
                slice.items("/endpoints").iter().flat_map(|endpoint| texts(endpoint.items("/addresses"))).collect()
            }),
            pods: (pods == PodNames::Verified).then(|| {
                let pods = caches.of(&resource::POD_NETWORKS);
                let at = pods.index(|pod| pod.items("/status/podIPs").iter().map(|ip| ip.text("/ip").into()).collect());
                (pods, at)
            }),
            services,
            slices,
        }
    }

    /// Whether a name that is not found is not there.
    pub fn synced(&self) -> bool {
        let pods = self.pods.as_ref().map(|(pods, _)| pods);
        [&self.namespaces, &self.services, &self.slices].into_iter().chain(pods).all(|cache| cache.revision() > 0)
    }
}

fn texts(list: &[Object]) -> Vec<String> {
    list.iter().filter_map(|text| text.as_str().map(str::to_owned)).collect()
}

impl Cluster for Cached {
    fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.get("", name).is_some()
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.services.get(namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<Object>> {
        self.slices_of.get(&format!("{namespace}/{service}"))
    }

    fn slices_naming(&self, namespace: &str, service: &str, hostname: &str) -> Vec<Arc<Object>> {
        let mut slices = self.slices_naming.get(&format!("{namespace}/{service}/{hostname}"));
        // An endpoint without a hostname is named after its address.
        let mut by_address = dashed_address(hostname).map_or_else(Vec::new, |address| self.slices_at(address));
        by_address
            .retain(|slice| service_of(slice).is_some_and(|key| key.namespace == namespace && key.name == service));
        by_address.retain(|slice| !slices.iter().any(|named| Arc::ptr_eq(named, slice)));
        slices.extend(by_address);
        slices
    }

    fn services_at(&self, address: IpAddr) -> Vec<Arc<Object>> {
        self.services_at.get(&address.to_string())
    }

    fn slices_at(&self, address: IpAddr) -> Vec<Arc<Object>> {
        self.slices_at.get(&address.to_string())
    }

    fn pods_at(&self, address: IpAddr) -> Vec<Arc<Object>> {
        self.pods.as_ref().map_or_else(Vec::new, |(_, at)| at.get(&address.to_string()))
    }

    fn serial(&self) -> u32 {
        // Serials compare modulo 2^32.
        (self.services.revision().max(self.slices.revision()) & u64::from(u32::MAX)) as u32
    }
}
