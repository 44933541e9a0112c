//! Keeps the address in `cluster-info` that of a serving server. Each server writes its own when it starts.

use std::net::SocketAddr;

use api_client::Client;
use api_types::core::ConfigMap;
use apiserver::Servers;
use cluster_config::cluster_info::{self, NAME, NAMESPACE};
use credentials::kubeconfig;
use schema::ObjectExt as _;

use crate::membership::peer;

/// Replaces the address by `own` whenever its server drops out. Clusters with a virtual IP do not need this.
pub async fn follow(client: Client, mut servers: Servers, own: SocketAddr) -> anyhow::Result<()> {
    loop {
        let mut info: ConfigMap = client.api().get(NAMESPACE, NAME).await?;
        let config = info.data.get_str("kubeconfig").and_then(kubeconfig::parse).unwrap_or_default();
        let announced = peer::address(config.text("/clusters/0/cluster/server"));
        let serving = servers.read().await?;
        if announced.is_some_and(|announced| !serving.contains(&announced.ip()))
            && serving.contains(&own.ip())
            && let Some(authority) = cluster_info::authority(&info)
        {
            info.data.insert("kubeconfig", kubeconfig::anonymous(&peer::url(own), &authority));
            client.api().update(&info).await?;
        }
        servers.changed().await;
    }
}
