//! Prepares the container runtime: its registry settings, containerd itself, and the imported images.

use cluster_config::{data_dir::DataDir, last_runtime, options::NodeOptions, ranges::Ranges, registries::Registries};
use host::supervisor::Supervisor;
use tokio::sync::watch;

use crate::{
    containerd::{self, hosts, oom_scores, pause_image, proxy},
    images::Importer,
};

/// Returns the kubelet's share. Until the archives are imported, it keeps the kubelet from pulling.
pub fn start(supervisor: &mut Supervisor, options: &NodeOptions, ranges: &Ranges) -> anyhow::Result<kubelet::Images> {
    let registries = Registries::of(options)?;
    let (names, imported) = watch::channel(None);
    let images = registries.images.clone().with_imported(imported);
    if options.container_runtime_endpoint.is_none() {
        if let Err(error) = hosts::install(&registries) {
            tracing::error!("the registries' mirrors and TLS settings are not in effect: {error:#}");
        }
        let no_proxy = proxy::exemptions(ranges);
        supervisor.spawn("containerd", move |stop| containerd::run(no_proxy.clone(), stop));
        supervisor.spawn("pause image", move |stop| async move {
            pause_image::ensure(&stop).await.map_err(|error| format!("{error:#}"))
        });
    }
    let endpoint = options.runtime_endpoint();
    supervisor.spawn("container runtime", move |stop| {
        let check = oom_scores::check(endpoint.clone());
        async move { stop.run_until_cancelled(check).await.unwrap_or(Ok(())) }
    });
    let node = options.clone();
    supervisor.spawn("runtime record", move |stop| {
        let record = record_runtime(node.clone());
        async move { stop.run_until_cancelled(record).await.unwrap_or(Ok(())) }
    });

    let data_dir = DataDir::at(&options.data.data_dir);
    let importer = Importer {
        directory: options.parts.images_dir.clone().unwrap_or_else(|| data_dir.images()),
        state_file: data_dir.imported_images(),
        socket: options.runtime_endpoint().trim_start_matches("unix://").to_owned(),
        names,
    };
    supervisor.spawn("images", move |stop| {
        let run = importer.clone().run();
        async move { stop.run_until_cancelled(run).await.unwrap_or(Ok(())).map_err(|error| format!("{error:#}")) }
    });
    Ok(images)
}

async fn record_runtime(options: NodeOptions) -> anyhow::Result<()> {
    let endpoint = options.runtime_endpoint();
    // The kubelet reports a runtime that it cannot use.
    if kubelet::runtime_settings(&endpoint).await.is_ok() {
        tokio::task::spawn_blocking(move || last_runtime::record(&options)).await??;
    }
    Ok(())
}
