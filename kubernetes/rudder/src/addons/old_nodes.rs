//! A permission for workers that have not been upgraded yet.
//!
//! The first release let every node list all pods, and its workers enforce NetworkPolicies from that list. They keep the
//! permission, each by name, until they report a version that reads `podnetworks`. No node is ever added later.

use api_client::{
    Cache, Client, DeleteOptions, Error, Patch, Selection,
    resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, NODES},
};
use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};

use super::{NETWORK_USER, RBAC_GROUP, binding, reconcile, role, rule};

const NAME: &str = "rudder:old-nodes-list-pods";
const VERSION: &str = "rudder.io/version";
const USER_PREFIX: &str = "system:node:";

/// Grants the permission if the network's role is still that of the first release. Call it before that role is updated.
pub async fn grant(client: &Client, own_node: &str) -> Result<(), Error> {
    let network = match client.get(&CLUSTER_ROLES, "", NETWORK_USER).await {
        Err(error) if error.is_not_found() => return Ok(()),
        found => found?,
    };
    if !network.items("/rules").iter().any(|rule| rule.items("/resources").contains(&json!("pods"))) {
        return Ok(());
    }
    let nodes = client.list(&NODES, &Selection::all()).await?.items;
    let subjects: Vec<Value> = nodes
        .iter()
        .filter(|node| node.name() != own_node && is_old(node))
        .map(|node| json!({"apiGroup": RBAC_GROUP, "kind": "User", "name": format!("{USER_PREFIX}{}", node.name())}))
        .collect();
    if subjects.is_empty() {
        return Ok(());
    }
    let (roles, role) = role(NAME, &[rule(&["list", "watch"], "", &["pods"])]);
    reconcile(client, &roles, &role).await?;
    let (bindings, mut binding) = binding(NAME, NAME, "User", "");
    binding["subjects"] = subjects.into();
    reconcile(client, &bindings, &binding).await
}

/// Revokes the permission node by node, and returns when no node has it.
pub async fn revoke(client: Client) -> Result<(), Error> {
    let mut binding = match client.get(&CLUSTER_ROLE_BINDINGS, "", NAME).await {
        Err(error) if error.is_not_found() => return Ok(()),
        found => found?,
    };
    let nodes = Cache::start(client.clone(), NODES, Selection::all());
    nodes.synced().await;
    let mut changes = nodes.subscribe();
    loop {
        let still_old = |subject: &&Value| {
            let node = subject.text("/name").strip_prefix(USER_PREFIX).and_then(|name| nodes.get("", name));
            node.is_some_and(|node| is_old(&node))
        };
        let subjects: Vec<Value> = binding.items("/subjects").iter().filter(still_old).cloned().collect();
        if subjects.is_empty() {
            client.delete(&CLUSTER_ROLE_BINDINGS, "", NAME, &DeleteOptions::default()).await?;
            client.delete(&CLUSTER_ROLES, "", NAME, &DeleteOptions::default()).await?;
            return Ok(());
        }
        if subjects.len() < binding.items("/subjects").len() {
            binding["subjects"] = subjects.into();
            binding = client.update(&CLUSTER_ROLE_BINDINGS, &binding).await?;
        }
        if changes.recv().await.is_none() {
            return Ok(());
        }
    }
}

/// The patch with which a node reports its version, unless it has done so.
pub fn report(node: &Object) -> Option<Patch> {
    let version = env!("CARGO_PKG_VERSION");
    (node.annotation(VERSION) != Some(version))
        .then(|| Patch::Merge(json!({"metadata": {"annotations": {VERSION: version}}})))
}

fn is_old(node: &Object) -> bool {
    node.annotation(VERSION).is_none()
}
