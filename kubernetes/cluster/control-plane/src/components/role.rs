//! Keeps the role label on this server's Node. Network plugins select by it before the node can be Ready.

use api_client::{Client, Patch};
use api_types::{ApiObject as _, core::Node};
use serde_json::json;

use crate::membership::ROLE_LABEL;

pub async fn keep_labelled(client: Client, name: String) -> anyhow::Result<()> {
    let nodes = client.informer::<Node>();
    let mut changes = nodes.subscribe();
    let role = Patch::Merge(json!({"metadata": {"labels": {ROLE_LABEL: ""}}}));
    loop {
        if changes.recv().await.new.is_some_and(|node| node.name() == name && node.label(ROLE_LABEL).is_none()) {
            client.api::<Node>().patch("", &name, &role).await?;
        }
    }
}
