//! `rudder proxy`.

use std::sync::Arc;

use anyhow::Context as _;
use api_client::Caches;
use flags::Flags;
use tokio_util::sync::CancellationToken;

use super::connection;

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let command = network::services::Command::from_flags(&flags)?;
    if command.cleanup {
        network::services::remove_kube_proxy().await?;
        return Ok(network::services::remove_services().await?);
    }
    let path = command.kubeconfig.context("a kubeconfig is needed: it says where the API server is")?;
    let client = connection::connect(Some(&path), command.master.as_deref(), "kube-proxy")?;
    let caches = Arc::new(Caches::new(client.clone()));
    Ok(network::services(client, caches, command.options, stop).await?)
}
