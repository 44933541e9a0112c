//! `rudder proxy`.

use anyhow::Context as _;
use flags::Flags;
use tokio_util::sync::CancellationToken;

use crate::connection;

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let command = network::services::Command::from_flags(&flags)?;
    if command.cleanup {
        network::services::remove_kube_proxy().await?;
        return Ok(network::services::remove_services().await?);
    }
    let path = command.kubeconfig.context("a kubeconfig is needed: it says where the API server is")?;
    let client = connection::connect(Some(&path), command.master.as_deref(), "kube-proxy")?;
    Ok(network::services::run(client, command.options, stop).await?)
}
