//! The records in the ConfigMap `kube-system/rudder-notifications`. Each key has one writer at a time.

use std::time::Duration;

use anyhow::Context as _;
use api_client::{Client, Patch, resource::CONFIG_MAPS};
use diagnostics::status::Scope;
use serde_json::json;
use tokio::time::timeout;

use crate::record::Record;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "rudder-notifications";
const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Storage {
    client: Client,
    key: String,
}

impl Storage {
    pub fn new(client: Client, scope: Scope, server: &str) -> Self {
        let key = match scope {
            Scope::Server => format!("server.{server}"),
            Scope::Cluster => "cluster".to_owned(),
        };
        Self { client, key }
    }

    /// It succeeds only while the store has a quorum. A record that someone has spoilt counts as none.
    pub async fn load(&self) -> anyhow::Result<Option<Record>> {
        let stored = match timeout(TIMEOUT, self.client.get(&CONFIG_MAPS, NAMESPACE, NAME)).await? {
            Err(error) if error.is_not_found() => return Ok(None),
            stored => stored?,
        };
        let Some(text) = stored["data"][&self.key].as_str() else { return Ok(None) };
        let warn =
            |error: &serde_json::Error| tracing::warn!(%error, "{} in the ConfigMap {NAME} is ignored", self.key);
        Ok(serde_json::from_str(text).inspect_err(warn).ok())
    }

    pub async fn save(&self, record: &Record) -> anyhow::Result<()> {
        let data = json!({&self.key: serde_json::to_string(record)?});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});
        let patch = Patch::Apply { object, manager: format!("{NAME}-{}", self.key), force: true };
        let saved = timeout(TIMEOUT, self.client.patch(&CONFIG_MAPS, NAMESPACE, NAME, &patch)).await;
        let saved = saved.map_err(anyhow::Error::from).and_then(|patched| Ok(patched?));
        saved.map(drop).with_context(|| format!("the ConfigMap {NAME} is not written"))
    }
}
