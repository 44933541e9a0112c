//! Removes what a node has put on the machine.

use cluster_config::options::NodeOptions;
use tokio_util::sync::CancellationToken;

use crate::{
    containerd::{self, hosts},
    node,
};

pub const CNI_FILE: &str = "/etc/cni/net.d/10-rudder.conflist";

pub async fn remove_node(options: &NodeOptions, kubelet: &kubelet::Options) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let runtime = options.container_runtime_endpoint.is_none().then(|| tokio::spawn(containerd::run(stop.clone())));
    let removed = async {
        kubelet::remove_all(kubelet).await?;
        kubelet::runtime_settings(&kubelet.runtime_endpoint).await
    };
    let removed = removed.await;
    stop.cancel();
    if let Some(runtime) = runtime {
        runtime.await??;
    }
    let conf_dir = removed?.cni_conf_dir.unwrap_or_else(|| "/etc/cni/net.d".into());
    node::dns::remove().await?;
    ingress::node::remove().await?;
    hosts::uninstall()?;
    network::remove_all(&conf_dir).await?;
    // The runtime may have another directory by now, and this file keeps a new cluster from being founded.
    Ok(host::files::remove(CNI_FILE.as_ref())?)
}
