//! Waits for this machine's node to be Ready, and reports the end of the startup.

use std::time::Duration;

use api_client::{Cache, Client, Selection, resource::NODES};
use schema::{Object, ObjectExt as _};
use time::OffsetDateTime;
use tokio::time::timeout;

use crate::systemd;

/// After this time systemd is told that startup has finished even if the node is not Ready. A worker whose server is
/// down must not hold up the machine's boot.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// One startup of the node. A Ready condition that is older than it is stale.
pub struct Startup {
    pub began: String,
}

impl Startup {
    pub fn now() -> Self {
        Self { began: schema::time::format(OffsetDateTime::now_utc()) }
    }

    /// Returns the node once it is Ready.
    pub async fn ready(&self, client: Client, name: &str) -> Object {
        let nodes = Cache::start(client, NODES, Selection::all().fields(format!("metadata.name={name}")));
        let mut changes = nodes.subscribe();
        let ready = async {
            while let Some(change) = changes.recv().await {
                if let Some(node) = change.new.filter(|node| self.is_ready(node)) {
                    return Object::clone(&node);
                }
            }
            std::future::pending().await
        };
        tokio::pin!(ready);
        if let Ok(node) = timeout(STARTUP_TIMEOUT, &mut ready).await {
            return node;
        }
        let node = nodes.get("", name);
        let cause = node.as_ref().and_then(|node| node.condition("Ready")).map(|ready| ready.text("/message"));
        tracing::warn!(node = name, cause = cause.unwrap_or("it is not registered"), "the node is not Ready yet");
        systemd::notify_started("The node is not Ready yet");
        ready.await
    }

    fn is_ready(&self, node: &Object) -> bool {
        let ready = node.condition("Ready").filter(|ready| ready["status"] == "True");
        ready.is_some_and(|ready| ready.text("/lastHeartbeatTime") >= self.began.as_str())
    }
}
