//! Puts a new generation of the cluster's keys to use on a running server.

use std::sync::Arc;

use api_client::{Client, Patch};
use api_types::core::ConfigMap;
use cluster_config::{cluster_info, data_dir::DataDir, options::ClusterOptions};
use credentials::{
    encryption,
    generation::{Credentials, KeyGeneration},
    key_files::ENCRYPTION_FILE,
};
use host::supervisor::{Supervisor, restarting};
use node_agent::{
    keys::{ANNOUNCEMENT, Announcement},
    node::Node,
};
use serde_json::json;
use tokio::sync::watch;

use crate::{api_server, membership::peer, setup::Setup};

/// The API server's configuration with these keys, apart from encryption.
pub(crate) fn api_config(
    options: &ClusterOptions,
    node: &Node,
    current: &KeyGeneration,
) -> anyhow::Result<apiserver::Config> {
    let mut config = api_server::config(options, node, &current.keys)?;
    if let Some(accounts) = &mut config.service_accounts {
        accounts.keys.extend(current.other_token_key.clone().map(String::into_bytes));
    }
    Ok(config)
}

pub struct Reloader<'a> {
    pub options: &'a ClusterOptions,
    pub data_dir: &'a DataDir,
    pub store: &'a client::Client,
    pub server: &'a apiserver::Handle,
    pub setup: Setup,
    /// Passes the keys on to the other components.
    pub components: watch::Sender<Arc<KeyGeneration>>,
}

impl Reloader<'_> {
    /// The API server accepts the keys before any component uses them. It is safe to repeat.
    pub async fn apply(&self, current: KeyGeneration) -> anyhow::Result<()> {
        let Self { options, data_dir, store, server, setup, components } = self;
        if options.store.is_embedded() {
            peer::write_identity(data_dir, &peer::authority(data_dir)?)?;
        }
        let config = api_config(options, &setup.node, &current)?;
        let encryption_keys = data_dir.pki().join(ENCRYPTION_FILE);
        if config.encryption.is_none() && encryption_keys.exists() {
            server.renew_encryption(&encryption_keys).await?;
            encryption::mark(store).await?;
        }
        server.renew_token_keys(&config)?;
        server.renew(&config).await?;
        let current = Arc::new(current);
        components.send_replace(current.clone());

        setup.write_admin_conf()?;
        setup.publish_cluster_info().await?;
        // The API server only ever adds authorities to this ConfigMap.
        let trusted = json!({
            "client-ca-file": current.keys.authority.certificate(),
            "requestheader-client-ca-file": current.keys.front_proxy.certificate(),
        });
        let announcement = Announcement::of(&current)?.as_ref().map(serde_json::to_string).transpose()?;
        for (namespace, name, data) in [
            ("kube-system", "extension-apiserver-authentication", trusted),
            (cluster_info::NAMESPACE, cluster_info::NAME, json!({ANNOUNCEMENT: announcement})),
        ] {
            setup.client.api::<ConfigMap>().patch(namespace, name, &Patch::Merge(json!({"data": data}))).await?;
        }
        Ok(())
    }
}

/// Acknowledges each generation for this server's own node.
pub fn acknowledge_for_node(supervisor: &mut Supervisor, credentials: Credentials, client: Client, node: &Node) {
    let kubelet = node.kubelet.clone();
    supervisor.spawn("keys of the node", move |stop| {
        let client = client.clone();
        let kubelet = kubelet.clone();
        let acknowledge = move |current: Arc<KeyGeneration>, stop: tokio_util::sync::CancellationToken| {
            let client = client.clone();
            let kubelet = kubelet.clone();
            let work = async move {
                if let Some(announcement) = Announcement::of(&current)? {
                    announcement.acknowledge(&client, &kubelet).await?;
                }
                std::future::pending().await
            };
            async move { stop.run_until_cancelled(work).await.unwrap_or(anyhow::Ok(())) }
        };
        restarting(credentials.clone(), |current| current.state, stop, acknowledge)
    });
}
