//! The addresses in the status of Ingresses.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api_client::{Client, Error, Patch};
use api_types::{
    ApiObject as _, Str,
    core::{Node, NodeAddressType, NodeConditionType},
    networking::Ingress,
};
use serde_json::{Value, json};

use crate::objects::{NODE_STATE, SERVING, is_chosen};

/// Whether the node is ready, and its proxy has ports 80 and 443.
pub fn is_serving(node: &Node) -> bool {
    is_chosen(node)
        && node.annotation(NODE_STATE) == Some(SERVING)
        && node.status.conditions.is_true(NodeConditionType::Ready)
}

/// Returns the ExternalIPs, or else the InternalIPs, of the ready nodes whose proxy has the ports.
pub fn addresses(nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    let of_node = |node: &Arc<Node>| {
        let of_type = |type_| -> Vec<IpAddr> {
            let entries = node.status.addresses.iter().filter(|entry| entry.type_ == type_);
            entries.filter_map(|entry| entry.address.parse().ok()).collect()
        };
        let external = of_type(NodeAddressType::ExternalIP);
        if external.is_empty() { of_type(NodeAddressType::InternalIP) } else { external }
    };
    nodes.iter().filter(|node| is_serving(node)).flat_map(of_node).collect()
}

/// Replaces the addresses of the serving nodes by those of the setting, if there are any of both.
pub fn or_published(of_nodes: Vec<String>, published: &[String]) -> Vec<String> {
    if of_nodes.is_empty() || published.is_empty() { of_nodes } else { published.to_vec() }
}

fn current(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress.status.load_balancer.ingress.iter().map(|entry| entry.hostname.non_empty().unwrap_or(entry.ip.as_str()))
}

/// Whether all addresses in the status are those of nodes or of the setting.
pub fn names_only(ingress: &Ingress, nodes: &[Arc<Node>], published: &[String]) -> bool {
    let of_nodes = || nodes.iter().flat_map(|node| &node.status.addresses).map(|it| it.address.as_str());
    current(ingress).all(|entry| of_nodes().chain(published.iter().map(String::as_str)).any(|known| known == entry))
}

/// Returns the resource version that has these addresses, or `None` if `ingress` is out of date.
pub async fn write(client: &Client, ingress: &Ingress, addresses: &[String]) -> Result<Option<Str>, Error> {
    if current(ingress).eq(addresses.iter().map(String::as_str)) {
        return Ok(Some(ingress.resource_version().into()));
    }
    let field = |address: &str| if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" };
    let entries: Vec<Value> = addresses.iter().map(|address| json!({field(address): address})).collect();
    let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": entries}}}));
    let patch = patch.with_resource_version(ingress.resource_version());
    match client.api::<Ingress>().patch_status(ingress.namespace(), ingress.name(), &patch).await {
        // The informer is about to report the change.
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(None),
        result => result.map(|written| Some(written.resource_version().into())),
    }
}
