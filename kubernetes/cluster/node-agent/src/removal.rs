//! Removes what a node has put on the machine.

use std::path::Path;

use cluster_config::options::NodeOptions;
use tokio_util::sync::CancellationToken;

use crate::{
    containerd::{self, hosts},
    node, replicas,
};

const CNI_FILE: &str = "/etc/cni/net.d/10-rudder.conflist";
/// Stands in for [`CNI_FILE`] if the pod network is another plugin's, or the runtime has another directory.
const MARKER: &str = "/etc/cni/rudder-node";

/// Whether a cluster has put pods on this machine since the last reset. That shows without its data directory.
pub fn has_pod_network() -> bool {
    [CNI_FILE, MARKER].iter().any(|file| Path::new(file).exists())
}

/// Call it when a server's node starts. A full or read-only disk must not stop a start.
pub fn mark_pod_network() {
    if !Path::new(MARKER).exists()
        && let Err(error) = host::files::write(MARKER.as_ref(), "", 0o644)
    {
        tracing::warn!(%error, "a start without the data directory's disk may found a new cluster");
    }
}

pub async fn remove_node(options: &NodeOptions, kubelet: &kubelet::Options) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let runtime =
        options.container_runtime_endpoint.is_none().then(|| host::task::spawn(containerd::run(None, stop.clone())));
    let removed = async {
        replicas::abandon_suspended(async |volume| kubelet::kill_users(kubelet, volume).await).await?;
        kubelet::remove_all(kubelet).await?;
        replicas::remove_all()?;
        kubelet::runtime_settings(&kubelet.runtime_endpoint).await
    };
    let removed = removed.await;
    stop.cancel();
    if let Some(runtime) = runtime {
        runtime.await??;
    }
    let conf_dir = removed?.cni_conf_dir.unwrap_or_else(|| "/etc/cni/net.d".into());
    node::dns::remove().await?;
    ingress::node::reset().await?;
    hosts::uninstall()?;
    network::remove_all(&conf_dir).await?;
    // The runtime may have another directory by now, and these files keep a new cluster from being founded.
    Ok([CNI_FILE, MARKER].iter().try_for_each(|file| host::files::remove(file.as_ref()))?)
}
