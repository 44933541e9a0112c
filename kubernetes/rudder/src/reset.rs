//! `rudder reset`: removes the pods, the network and the cluster's data, and nothing that Rudder did not create.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use tokio_util::sync::CancellationToken;

use crate::{
    confirm, containerd,
    credentials::{encryption, key_files},
    data_dir::{DataDir, REPLACED_PKI},
    files, membership, node,
    options::{NodeOptions, ResetOptions},
    preflight, registries, settings, systemd,
};

/// The volumes of the default storage class, whatever `--data-dir` is.
const VOLUMES: &str = "/var/lib/rudder/volumes";
pub const CNI_FILE: &str = "/etc/cni/net.d/10-rudder.conflist";

pub async fn run(options: &ResetOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    let node = &options.cluster.node;
    let data_dir = DataDir::at(&node.data.data_dir);
    let shown = data_dir.path().display();
    let is_rudders = data_dir.is_rudders();
    #[cfg(feature = "embedded-store")]
    let backups = crate::backup::kept_in(&data_dir);
    #[cfg(not(feature = "embedded-store"))]
    let backups = Vec::<PathBuf>::new();
    if !is_rudders {
        let mut kept = vec![VOLUMES.into(), data_dir.lock_file(), data_dir.images()];
        if data_dir.external_store_marker().exists() {
            kept.extend([data_dir.external_store_marker(), data_dir.pki()]);
        }
        let is_unused = entries(data_dir.path())?
            .iter()
            .all(|entry| kept.contains(entry) || backups.iter().any(|path| path.starts_with(entry)));
        ensure!(is_unused, "--data-dir {shown} is not a data directory of Rudder; nothing was removed");
    }
    // Without a trace of Rudder the pods on this machine belong to another installation.
    let has_node = is_rudders || Path::new(CNI_FILE).exists();
    let volumes = volumes()?;
    if !has_node && (volumes.is_empty() || !options.volumes) && (backups.is_empty() || !options.backups) {
        println!("nothing to remove: {shown} holds no cluster");
        return Ok(());
    }
    let _lock = is_rudders.then(|| data_dir.lock()).transpose()?;
    let kubelet = settings::kubelet_options(node, Vec::new())?;
    if has_node {
        // The first release takes no lock, and a cluster may run with another data directory.
        preflight::port_is_free("the kubelet's port", kubelet.port)?;
    }
    if !options.yes {
        let fate = if options.volumes { "are deleted too" } else { "are kept (--volumes deletes them)" };
        let of_backups = if options.backups { "are deleted too" } else { "are kept (--backups deletes them)" };
        let consequences = format!(
            "This ends all pods of this machine and deletes the cluster's keys and embedded store in {shown}.\n\
             The volumes in {VOLUMES} {fate}. Any backups in {shown} {of_backups}."
        );
        confirm::ask(&consequences, stop).await?;
    }

    if is_rudders {
        membership::commands::leave_for_reset(&data_dir).await?;
    }
    if has_node {
        systemd::uninstall().await?;
        remove_node(node, &kubelet).await?;
    }
    if options.volumes {
        volumes.iter().try_for_each(|volume| kubelet::remove_tree(volume))?;
    } else if !volumes.is_empty() {
        println!("kept the data of {} claims in {VOLUMES}; `rudder reset --volumes` deletes it", volumes.len());
    }
    remove_if_empty(Path::new(VOLUMES));
    #[cfg(feature = "embedded-store")]
    crate::backup::reset(&data_dir, options.backups)?;
    if is_rudders {
        remove_data(&data_dir)?;
        println!("removed the cluster's data in {shown}");
    }
    remove_if_empty(data_dir.path());
    Ok(())
}

async fn remove_node(options: &NodeOptions, kubelet: &kubelet::Options) -> anyhow::Result<()> {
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
    registries::containerd::uninstall()?;
    Ok(network::remove_all(&conf_dir).await?)
}

/// The directories that the default storage class has created.
fn volumes() -> anyhow::Result<Vec<PathBuf>> {
    Ok(entries(Path::new(VOLUMES))?.into_iter().filter(|path| name(path).starts_with("pvc-")).collect())
}

fn remove_data(data_dir: &DataDir) -> anyhow::Result<()> {
    // The Secrets in an external store outlive the reset, and only this file has their keys.
    let keys = data_dir.pki().join(encryption::FILE);
    let keeps_keys = keys.exists() && data_dir.external_store_marker().exists();
    if keeps_keys {
        println!("kept {}, which decrypts the Secrets in the external store", keys.display());
    } else {
        files::remove(&data_dir.external_store_marker())?;
    }
    // The store's directory may be a disk of its own, or a link to one.
    for entry in entries(&data_dir.store())?
        .iter()
        .filter(|entry| ["member", "pintle", "former", "recovery"].contains(&name(entry)))
    {
        kubelet::remove_tree(entry)?;
    }
    remove_if_empty(&data_dir.store());
    for file in data_dir.store_tls() {
        files::remove(&file)?;
        file.parent().into_iter().for_each(remove_if_empty);
    }
    // A `pki` that is a link points to an authority that the administrator supplied, so it is kept.
    let is_pki =
        |path: &&PathBuf| !path.is_symlink() && (**path == data_dir.pki() || name(path).starts_with(REPLACED_PKI));
    for pki in entries(data_dir.path())?.iter().filter(is_pki) {
        let is_ours = |file: &&PathBuf| {
            let name = name(file);
            key_files::is_key_file(name) && !(keeps_keys && **file == keys)
                || name.starts_with("kubelet-") && name.ends_with(".pem")
        };
        entries(pki)?.iter().filter(is_ours).try_for_each(|file| files::remove(file))?;
        remove_if_empty(pki);
    }
    data_dir.files().iter().try_for_each(|file| files::remove(file))?;
    Ok(())
}

/// A directory that still holds something, or is a mount point or a link, stays.
fn remove_if_empty(directory: &Path) {
    let _ = fs::remove_dir(directory);
}

fn entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        paths => paths.with_context(|| directory.display().to_string()),
    }
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
