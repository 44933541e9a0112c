//! Waits for this machine's node to be Ready, and reports the end of the startup.

use std::{sync::Arc, time::Duration};

use api_client::Client;
use api_types::{
    ApiObject as _, Condition as _, Time,
    core::{Node, NodeConditionType},
};
use host::systemd;
use time::OffsetDateTime;
use tokio::time::timeout;

/// After this time systemd is told that startup has finished even if the node is not Ready. A worker whose server is
/// down must not hold up the machine's boot.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The unit's status text once the node is Ready, and a part of that on a worker. The previous release looks for them
/// during an upgrade, so they must not change.
pub const SERVER_STATUS: &str = "The cluster is ready";
pub const WORKER_STATUS: &str = "is a node of the cluster at";

/// One startup of the node. A Ready condition that is older than it is stale.
pub struct Startup {
    pub began: Time,
}

impl Startup {
    pub fn now() -> Self {
        Self { began: OffsetDateTime::now_utc().into() }
    }

    /// Returns the node once it is Ready.
    pub async fn ready(&self, client: &Client, name: &str) -> Arc<Node> {
        let nodes = client.informer::<Node>();
        let mut changes = nodes.subscribe();
        let ready = async {
            loop {
                if let Some(node) = changes.recv().await.new.filter(|node| node.name() == name && self.is_ready(node)) {
                    return node;
                }
            }
        };
        tokio::pin!(ready);
        if let Ok(node) = timeout(STARTUP_TIMEOUT, &mut ready).await {
            return node;
        }
        let node = nodes.get("", name);
        let condition = node.as_ref().and_then(|node| node.status.conditions.find(NodeConditionType::Ready));
        let cause = condition.map_or("it is not registered", |ready| ready.message.as_str());
        tracing::warn!(node = name, cause, "the node is not Ready yet");
        systemd::notify_started("The node is not Ready yet");
        ready.await
    }

    fn is_ready(&self, node: &Node) -> bool {
        let ready = node.status.conditions.find(NodeConditionType::Ready);
        ready.is_some_and(|ready| ready.is_true() && ready.last_heartbeat_time >= Some(self.began))
    }
}
