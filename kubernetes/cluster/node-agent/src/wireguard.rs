//! `--wireguard`: whether the cluster encrypts pod traffic between nodes, and this node's key for that.
//!
//! The setting is in `cluster-info`, which every node watches. A node has a key file exactly while the setting is on, so
//! it stays encrypted when it cannot read the setting.

use std::path::PathBuf;

use anyhow::Context as _;
use api_client::{Client, Patch};
use api_types::{core::ConfigMap, meta::ObjectMeta};
use cluster_config::{
    cluster_info::{NAME, NAMESPACE},
    data_dir::DataDir,
};
use host::files;
use network::{NodeNetwork, WireGuardKey};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The key in `cluster-info`.
pub const KEY: &str = "wireguard";

/// Records the flag in the cluster. It runs before `cluster-info` is first published, and fails only if a change
/// cannot be recorded.
pub async fn settle(flag: Option<bool>, client: &Client, data_dir: &DataDir) -> anyhow::Result<()> {
    let has_key = data_dir.wireguard_key().exists();
    match record(flag, client, has_key).await {
        Err(error) if flag.is_none_or(|is_on| is_on == has_key) => {
            tracing::warn!(%error, "{NAME} is not available: --wireguard stays as at the last start");
            Ok(())
        }
        recorded => recorded.context("--wireguard"),
    }
}

async fn record(flag: Option<bool>, client: &Client, has_key: bool) -> Result<(), api_client::Error> {
    let api = || client.api::<ConfigMap>();
    let info = match api().get(NAMESPACE, NAME).await {
        Err(error) if error.is_not_found() => None,
        info => Some(info?),
    };
    let stored = info.as_ref().and_then(setting);
    // The ConfigMap may have been deleted, or restored from a time before the setting was made.
    let wanted = flag.or(stored).or(has_key.then_some(true));
    let Some(text) = wanted.filter(|_| wanted != stored).map(|is_on| is_on.to_string()) else { return Ok(()) };
    let written = match info {
        Some(_) => api().patch(NAMESPACE, NAME, &Patch::Merge(json!({"data": {KEY: text}}))).await,
        None => {
            let metadata = ObjectMeta::named(NAMESPACE, NAME);
            let data = [(KEY, text)].into();
            api().create(&ConfigMap { metadata, data, ..ConfigMap::default() }).await
        }
    };
    written.map(drop)
}

pub fn setting(info: &ConfigMap) -> Option<bool> {
    info.data.get_str(KEY)?.parse().ok()
}

/// Refuses a machine whose pods could not reach those of this cluster.
pub(crate) async fn check_can_join(client: &Client) -> anyhow::Result<()> {
    if setting(&client.api().get(NAMESPACE, NAME).await?) == Some(true) {
        network::check_wireguard().context("the cluster runs with --wireguard")?;
    }
    Ok(())
}

/// One node's view of the setting.
#[derive(Clone)]
pub struct Switch {
    key_file: PathBuf,
    /// `None` until the node knows the setting.
    is_on: watch::Sender<Option<bool>>,
}

impl Switch {
    pub fn new(data_dir: &DataDir) -> Self {
        let key_file = data_dir.wireguard_key();
        Self { is_on: watch::Sender::new(key_file.exists().then_some(true)), key_file }
    }

    /// Follows `cluster-info`. Only an explicit `false` turns encryption off.
    pub fn observe(&self, info: &ConfigMap) {
        self.is_on.send_if_modified(|is_on| {
            let before = *is_on;
            let now = setting(info).or(*is_on).unwrap_or(false);
            if before.unwrap_or(false) != now {
                tracing::info!("WireGuard between nodes is turned {}", if now { "on" } else { "off" });
            }
            *is_on = Some(now);
            before != *is_on
        });
    }

    pub fn is_on(&self) -> bool {
        *self.is_on.borrow() == Some(true)
    }

    /// Runs the pod network until `stop`, with or without encryption as the setting changes.
    pub async fn run(&self, client: Client, network: NodeNetwork, stop: CancellationToken) -> anyhow::Result<()> {
        let mut changes = self.is_on.subscribe();
        loop {
            let is_on = *changes.borrow_and_update();
            let client = client.clone();
            let network = network.clone();
            let running = async {
                match is_on {
                    None => stop.cancelled().await,
                    Some(true) => network::run_node_network(client, network, Some(self.key()?), stop.clone()).await?,
                    Some(false) => {
                        files::remove(&self.key_file)?;
                        network::run_node_network(client, network, None, stop.clone()).await?;
                    }
                }
                anyhow::Ok(())
            };
            tokio::select! {
                result = running => return result,
                _ = changes.changed() => {}
            }
        }
    }

    /// Nothing depends on an earlier key, so one that is missing or damaged is replaced.
    fn key(&self) -> Result<WireGuardKey, files::Error> {
        let saved = std::fs::read_to_string(&self.key_file).ok();
        if let Some(key) = saved.as_deref().and_then(WireGuardKey::from_base64) {
            return Ok(key);
        }
        let key = WireGuardKey::generate();
        files::write(&self.key_file, &(key.to_base64() + "\n"), 0o600)?;
        tracing::info!(file = %self.key_file.display(), "created a WireGuard key");
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn a_node_with_a_key_stays_encrypted_until_the_cluster_says_otherwise() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        let first = Switch::new(&data_dir);
        assert_eq!(*first.is_on.borrow(), None);
        fs::write(&first.key_file, [0xff]).unwrap();
        let key = first.key().unwrap().to_base64();
        assert_eq!(fs::metadata(&first.key_file).unwrap().permissions().mode() & 0o777, 0o600);

        let restarted = Switch::new(&data_dir);
        assert_eq!(restarted.key().unwrap().to_base64(), key);
        for (text, expected) in [("", true), ("nonsense", true), ("false", false), ("", false), ("true", true)] {
            restarted.observe(&ConfigMap { data: [(KEY, text)].into(), ..ConfigMap::default() });
            assert_eq!(*restarted.is_on.borrow(), Some(expected), "{text}");
        }
    }
}
