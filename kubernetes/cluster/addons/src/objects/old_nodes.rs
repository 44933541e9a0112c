//! A permission for workers that have not been upgraded yet.
//!
//! The first release let every node list all pods, and its workers enforce NetworkPolicies from that list. They keep
//! the permission, each by name, until they report a version that reads `podnetworks`. No node is ever added later.

use api_client::{Client, DeleteOptions, Error, Patch, Selection};
use api_types::{
    ApiObject as _,
    core::Node,
    rbac::{ClusterRole, ClusterRoleBinding, Subject},
};
use serde_json::json;

use super::{
    NETWORK_USER,
    rbac::{cluster_role, cluster_role_binding, rule, user},
    reconcile::reconcile,
};

const NAME: &str = "rudder:old-nodes-list-pods";
const VERSION: &str = "rudder.io/version";
const USER_PREFIX: &str = "system:node:";

/// Grants the permission if the network's role is still that of the first release. Call it before that role is updated.
pub async fn grant(client: &Client, own_node: &str) -> Result<(), Error> {
    let network = match client.api::<ClusterRole>().get("", NETWORK_USER).await {
        Err(error) if error.is_not_found() => return Ok(()),
        result => result?,
    };
    if !network.rules.iter().flat_map(|rule| &rule.resources).any(|resource| resource == "pods") {
        return Ok(());
    }
    let nodes = client.api::<Node>().list(&Selection::all()).await?;
    let subjects: Vec<Subject> = nodes
        .iter()
        .filter(|node| node.name() != own_node && is_old(node))
        .map(|node| user(&format!("{USER_PREFIX}{}", node.name())))
        .collect();
    if subjects.is_empty() {
        return Ok(());
    }
    reconcile(client, &cluster_role(NAME, [rule(&["list", "watch"], "", &["pods"])])).await?;
    reconcile(client, &cluster_role_binding(NAME, NAME, subjects)).await
}

/// Revokes the permission node by node, and returns when no node has it.
pub async fn revoke(client: Client) -> Result<(), Error> {
    let mut binding = match client.api::<ClusterRoleBinding>().get("", NAME).await {
        Err(error) if error.is_not_found() => return Ok(()),
        result => result?,
    };
    let nodes = client.informer::<Node>();
    nodes.synced().await;
    let mut changes = nodes.subscribe();
    loop {
        let count = binding.subjects.len();
        binding.subjects.retain(|subject| {
            let node = subject.name.strip_prefix(USER_PREFIX).and_then(|name| nodes.get("", name));
            node.is_some_and(|node| is_old(&node))
        });
        if binding.subjects.is_empty() {
            client.api::<ClusterRoleBinding>().delete("", NAME, &DeleteOptions::default()).await?;
            return client.api::<ClusterRole>().delete("", NAME, &DeleteOptions::default()).await;
        }
        if binding.subjects.len() < count {
            binding = client.api().update(&binding).await?;
        }
        changes.recv().await;
    }
}

/// Returns the patch with which a node reports its version, unless it has done so.
pub fn report(node: &Node) -> Option<Patch> {
    let version = env!("CARGO_PKG_VERSION");
    (node.annotation(VERSION) != Some(version))
        .then(|| Patch::Merge(json!({"metadata": {"annotations": {VERSION: version}}})))
}

fn is_old(node: &Node) -> bool {
    node.annotation(VERSION).is_none()
}
