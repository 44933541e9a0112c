//! The Service `kube-system/rudder-ingress`, which gives ports 80 and 443 a name and an address inside the cluster.
//!
//! It comes with the first site, and stays after the last one so that it keeps its address.

use std::sync::Arc;

use api_client::{Client, Error, Patch, Selection};
use api_types::{
    ApiObject as _,
    core::{Node, Service, ServiceExternalTrafficPolicy},
    discovery::EndpointSlice,
};
use serde_json::{Value, json};

use super::{NAME, apply, delete, status::is_serving};
use crate::{
    objects::{Watched, node_port_addresses},
    plan::{gateway::SERVICE_MANAGER, settings::NAMESPACE},
};

pub const SLICE_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";

pub struct Writer {
    service: Watched<Service>,
    slices: Watched<EndpointSlice>,
    /// The slices that were last applied, unless one has changed since.
    written: Vec<Value>,
}

impl Writer {
    pub async fn new(client: &Client) -> Self {
        let slices = Selection::all().namespace(NAMESPACE).labels(format!("{SLICE_MANAGER}={NAME}"));
        let (service, slices) = tokio::join!(Watched::selected(client, by_name()), Watched::selected(client, slices));
        Self { service, slices, written: Vec::new() }
    }

    pub async fn changed(&mut self) {
        tokio::select! {
            () = self.service.changed() => {}
            () = self.slices.changed() => self.written.clear(),
        }
    }

    pub async fn sync(&mut self, client: &Client, nodes: &[Arc<Node>]) -> Result<(), Error> {
        let ports =
            json!([{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "https", "port": 443, "protocol": "TCP"}]);
        let Some(service) = self.service.cache.get(NAMESPACE, NAME) else {
            let spec = json!({"ipFamilyPolicy": "PreferDualStack", "ports": ports});
            let service = json!({"metadata": {"labels": {SERVICE_MANAGER: NAME}}, "spec": spec});
            return apply::<Service>(client, NAMESPACE, NAME, service).await;
        };
        if is_ours(&service) && hides_clients(&service) {
            let patch = Patch::Merge(json!({"spec": {"externalTrafficPolicy": "Local"}}));
            client.api::<Service>().patch(NAMESPACE, NAME, &patch).await?;
        }
        let slices = slices(&service, NAME, &ports, nodes, is_serving);
        if is_ours(&service) && slices != self.written {
            for slice in &slices {
                let name = slice["metadata"]["name"].as_str().unwrap_or_default();
                apply::<EndpointSlice>(client, NAMESPACE, name, slice.clone()).await?;
            }
            self.written = slices;
        }
        Ok(())
    }
}

fn by_name() -> Selection {
    Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"))
}

/// An administrator may have written a Service of this name.
fn is_ours(service: &Service) -> bool {
    service.label(SERVICE_MANAGER) == Some(NAME)
}

/// Whether an administrator has exposed the Service so that a node masquerades its clients. They would all pass an
/// allow-list for the nodes' network. Only an exposed Service has an external traffic policy.
fn hides_clients(service: &Service) -> bool {
    service.spec.external_traffic_policy == ServiceExternalTrafficPolicy::Cluster
}

pub async fn remove(client: &Client) -> Result<(), Error> {
    if client.api::<Service>().list(&by_name()).await?.into_iter().any(|service| is_ours(&service)) {
        delete::<Service>(client, NAMESPACE, NAME).await?;
    }
    Ok(())
}

/// Returns one slice for each IP family of a Service whose endpoints are nodes.
pub fn slices(
    service: &Service,
    manager: &str,
    ports: &Value,
    nodes: &[Arc<Node>],
    is_endpoint: impl Fn(&Node) -> bool,
) -> Vec<Value> {
    let owner = json!({
        "apiVersion": "v1", "kind": "Service", "name": service.name(), "uid": service.uid(), "controller": true,
    });
    let slice = |family: &str| {
        let endpoint = |node: &Arc<Node>| {
            let address = node_port_addresses(node).find(|it| it.is_ipv6() == (family == "IPv6"))?;
            Some(json!({"addresses": [address.to_string()], "nodeName": node.name(), "conditions": {"ready": true}}))
        };
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "namespace": service.namespace(),
                "name": format!("{}-{}", service.name(), family.to_lowercase()),
                "labels": {"kubernetes.io/service-name": service.name(), SLICE_MANAGER: manager},
                "ownerReferences": [owner],
            },
            "addressType": family,
            "ports": ports,
            "endpoints": Vec::from_iter(nodes.iter().filter(|node| is_endpoint(node)).filter_map(endpoint).take(1000)),
        })
    };
    service.spec.ip_families.iter().map(|family| slice(family.as_str())).collect()
}
