//! `rudder reset`: removes the pods, the network and the cluster's data, and nothing that Rudder did not create.

mod volumes;

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::{Arg, Args};
use cluster_config::{
    data_dir::{
        DataDir,
        removal::{entries, remove_data, remove_if_empty},
    },
    last_runtime,
    options::ClusterOptions,
    parts, preflight, unit,
};
use control_plane::membership;
use node_agent::removal::{self, remove_node};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use self::volumes::Volumes;

/// The volumes of the default storage class, whatever `--data-dir` is.
const VOLUMES: &str = "/var/lib/rudder/volumes";

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ResetOptions {
    /// Does not ask for confirmation. Without a terminal, --volumes and --backups need it.
    #[arg(long, short)]
    pub yes: bool,

    /// Also deletes the volumes that Rudder has created in /var/lib/rudder/volumes.
    #[arg(long)]
    pub volumes: bool,

    /// Also deletes the backups in the data directory.
    #[arg(long)]
    pub backups: bool,

    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub async fn run(options: &ResetOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    let node = &last_runtime::or_recorded_if_present(&options.cluster.node);
    let data_dir = DataDir::at(&node.data.data_dir);
    let shown = data_dir.path().display();
    let is_rudders = data_dir.is_rudders();
    #[cfg(feature = "embedded-store")]
    let backups = restore::on_disk::kept_in(&data_dir);
    #[cfg(not(feature = "embedded-store"))]
    let backups = Vec::<PathBuf>::new();
    let has_pod_network = removal::has_pod_network();
    // A start that finds a pod network without a cluster leaves its lock file, and names this command as the cure.
    // The directory may have other entries. They stay.
    let was_start_refused = has_pod_network && data_dir.lock_file().exists();
    if !is_rudders && !was_start_refused {
        let mut kept =
            vec![VOLUMES.into(), data_dir.lock_file(), data_dir.images(), data_dir.path().join("lost+found")];
        if data_dir.external_store_marker().exists() {
            kept.extend([data_dir.external_store_marker(), data_dir.pki()]);
        }
        let is_known = |entry: &PathBuf| kept.contains(entry) || backups.iter().any(|path| path.starts_with(entry));
        if let Some(foreign) = entries(data_dir.path())?.into_iter().find(|entry| !is_known(entry)) {
            bail!(
                "--data-dir {shown} is not a data directory of Rudder: it has no cluster, and has {}. Nothing was \
                 removed. If it is one, move that entry away and run this again",
                foreign.display()
            );
        }
    }
    // Without a trace of Rudder the pods on this machine belong to another installation.
    let has_node = is_rudders || has_pod_network;
    let _lock = is_rudders.then(|| data_dir.lock()).transpose()?;
    let root = Path::new(VOLUMES);
    #[cfg_attr(not(feature = "embedded-store"), expect(unused_mut))]
    let mut volumes = Volumes::find(root, &[])?;
    #[cfg(feature = "embedded-store")]
    if is_rudders && !volumes.unknown.is_empty() {
        match restore::on_disk::volume_directories(&data_dir) {
            Ok(provisioned) => volumes = Volumes::find(root, &provisioned)?,
            // A damaged store is a usual reason for a reset.
            Err(error) => tracing::warn!("cannot read the cluster's volumes from the store: {error:#}"),
        }
    }
    #[cfg_attr(not(feature = "embedded-store"), expect(unused_mut))]
    let mut to_delete = if options.volumes { volumes.deletable() } else { Vec::new() };
    #[cfg(feature = "embedded-store")]
    if options.backups {
        to_delete.extend(restore::on_disk::deletable(&data_dir)?);
    }
    if !has_node && to_delete.is_empty() && (backups.is_empty() || !options.backups) {
        println!("nothing to remove: {shown} holds no cluster");
        print_undeletable(&volumes);
        return Ok(());
    }
    let kubelet = parts::kubelet_options(node, Vec::new())?;
    if has_node {
        // The first release takes no lock, and a cluster may run with another data directory.
        preflight::port_is_free("the kubelet's port", kubelet.port)?;
        last_runtime::check(node)?;
    }
    if !options.yes {
        let fate = if options.volumes { "are deleted too" } else { "are kept (--volumes deletes them)" };
        let of_backups = if options.backups { "are deleted too" } else { "are kept (--backups deletes them)" };
        let mut consequences = format!(
            "This ends all pods of this machine and deletes the cluster's keys and embedded store in {shown}.\n\
             Rudder's volumes in {VOLUMES} {fate}. Any backups in {shown} {of_backups}."
        );
        if !to_delete.is_empty() {
            consequences += &format!("\nThese are deleted:{}", lines(&to_delete));
        }
        if options.volumes || options.backups {
            confirm::require(&consequences, stop).await?;
        } else {
            confirm::ask(&consequences, stop).await?;
        }
    }

    if is_rudders {
        membership::commands::leave_for_reset(&data_dir).await?;
    }
    if has_node {
        unit::uninstall().await?;
        remove_node(node, &kubelet).await?;
    }
    if options.volumes {
        volumes.deletable().iter().try_for_each(|volume| host::tree::remove_tree(volume))?;
    } else {
        volumes.record(root);
    }
    volumes::tidy(root, options.volumes)?;
    print_kept(&Volumes::find(root, &[])?);
    #[cfg(feature = "embedded-store")]
    restore::on_disk::reset(&data_dir, options.backups)?;
    if is_rudders {
        remove_data(&data_dir)?;
        println!("removed the cluster's data in {shown}");
    }
    remove_if_empty(data_dir.path());
    Ok(())
}

fn print_kept(volumes: &Volumes) {
    if !volumes.own.is_empty() {
        println!("kept the data of {} claims in {VOLUMES}; `rudder reset --volumes` deletes it", volumes.own.len());
    }
    if !volumes.trash.is_empty() {
        println!("kept the data of deleted claims in {VOLUMES}/.trash; `rudder reset --volumes` deletes it");
    }
    print_undeletable(volumes);
}

fn print_undeletable(volumes: &Volumes) {
    if !volumes.unknown.is_empty() {
        println!(
            "kept these directories, since nothing shows that Rudder has created them; delete yours with `rm -r`:{}",
            lines(&volumes.unknown)
        );
    }
    if !volumes.set_aside.is_empty() {
        println!("kept what restores have set aside; delete it with `rm -r`:{}", lines(&volumes.set_aside));
    }
}

/// Each path on a new, indented line.
fn lines(paths: &[PathBuf]) -> String {
    paths.iter().flat_map(|path| ["\n  ".to_owned(), path.display().to_string()]).collect()
}

/// `reset` accepts the command line of the cluster, but only what has an effect is in its help and is read from the
/// configuration file.
pub fn hide_unused(argument: Arg) -> Arg {
    let used =
        ["yes", "volumes", "backups", "data_dir", "container_runtime_endpoint", "kubelet_arg", "kubelet_config", "log"];
    let is_used = used.contains(&argument.get_id().as_str());
    argument.hide(!is_used)
}
