//! The objects that load balancer addresses depend on. Most changes in a cluster do not concern them, and cause no plan.

use std::sync::Arc;

use api_client::{Client, Delta, Informer, Subscription};
use api_types::{
    ApiObject, Str,
    core::{Node, Service, ServiceType},
    discovery::EndpointSlice,
};

use super::{ingress, is_ours, nodes::is_local, pool};
use crate::objects;

const EXPOSED: &str = "exposed";

pub struct Changes {
    pub services: Informer<Service>,
    pub nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    service_changes: Subscription<Service>,
    node_changes: Subscription<Node>,
    slice_changes: Subscription<EndpointSlice>,
}

impl Changes {
    pub fn new(client: &Client) -> Self {
        let services = client.informer();
        let nodes = client.informer();
        let slices = client.informer();
        Self {
            service_changes: services.subscribe(),
            node_changes: nodes.subscribe(),
            slice_changes: slices.subscribe(),
            services,
            nodes,
            slices,
        }
    }

    pub async fn synced(&self) {
        tokio::join!(self.services.synced(), self.nodes.synced(), self.slices.synced());
    }

    /// The Services that want, have or once had an address outside the cluster.
    pub fn exposed_services(&self) -> Vec<Arc<Service>> {
        fn exposed(service: &Service) -> Vec<Str> {
            is_exposed(service).then(|| EXPOSED.into()).into_iter().collect()
        }
        self.services.by_index(exposed, EXPOSED)
    }

    pub fn slices(&self, service: &Service) -> Vec<Arc<EndpointSlice>> {
        objects::service_slices(&self.slices, service.namespace(), service.name())
    }

    /// Empties the queues, and returns whether a change in them needs a new plan.
    pub fn any(&mut self) -> bool {
        let mut any = false;
        while let Some(delta) = self.service_changes.try_recv() {
            any |= delta.states().any(is_exposed);
        }
        while let Some(delta) = self.node_changes.try_recv() {
            any = any || self.node_matters(&delta);
        }
        while let Some(delta) = self.slice_changes.try_recv() {
            any = any || self.slice_matters(&delta);
        }
        any
    }

    /// Waits for a change that needs a new plan.
    pub async fn next(&mut self) {
        loop {
            let matters = tokio::select! {
                delta = self.service_changes.recv() => delta.states().any(is_exposed),
                delta = self.node_changes.recv() => self.node_matters(&delta),
                delta = self.slice_changes.recv() => self.slice_matters(&delta),
            };
            if matters {
                return;
            }
        }
    }

    fn node_matters(&self, delta: &Delta<Node>) -> bool {
        objects::affects_network(delta) && !self.exposed_services().is_empty()
    }

    fn slice_matters(&self, delta: &Delta<EndpointSlice>) -> bool {
        let mut services = delta.states().filter_map(|slice| self.services.by_key(&objects::service_key(slice)?));
        services.any(|service| is_ours(&service) && is_local(&service))
    }
}

pub fn is_exposed(service: &Service) -> bool {
    service.spec.type_ == ServiceType::LoadBalancer
        || !service.spec.external_ips.is_empty()
        || ingress(service).next().is_some()
        || pool::is_marked(service)
}
