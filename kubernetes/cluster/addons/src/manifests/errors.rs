//! Keeps this server's errors under its name in a ConfigMap, where `rudder status` and `rudder why` read them.

use api_client::{Client, Error, Patch, resource::CONFIG_MAPS};
use serde_json::json;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "rudder-manifest-errors";
const LINES_MAX: usize = 20;
const LINE_CHARS_MAX: usize = 500;

pub struct Publisher {
    client: Client,
    server: String,
    /// `None` while it is unknown, as after a start.
    stored: Option<String>,
}

impl Publisher {
    pub fn new(client: Client, server: String) -> Self {
        Self { client, server, stored: None }
    }

    /// Writes only a change. The next call repeats a write that has failed.
    pub async fn publish(&mut self, errors: Vec<String>) {
        let line = |error: &String| error.replace('\n', " ").chars().take(LINE_CHARS_MAX).collect::<String>() + "\n";
        let text: String = errors.iter().take(LINES_MAX).map(line).collect();
        if self.stored.as_ref() != Some(&text) {
            let written = self.write(&text).await.inspect_err(|error| tracing::debug!(%error, "{NAME} is not written"));
            self.stored = written.is_ok().then_some(text);
        }
    }

    async fn write(&self, text: &str) -> Result<(), Error> {
        let data = json!({self.server.as_str(): (!text.is_empty()).then_some(text)});
        match self.client.patch(&CONFIG_MAPS, NAMESPACE, NAME, &Patch::Merge(json!({"data": data}))).await {
            Err(error) if error.is_not_found() && text.is_empty() => Ok(()),
            Err(error) if error.is_not_found() => {
                let map = json!({"metadata": {"namespace": NAMESPACE, "name": NAME}, "data": data});
                self.client.create(&CONFIG_MAPS, &map).await.map(drop)
            }
            patched => patched.map(drop),
        }
    }
}
