//! `rudder check-config`: the checks of a start that need neither root nor a cluster. It changes nothing.

use addons::manifests;
use anyhow::{Context as _, ensure};
use cluster_config::{
    config_file::{self, warn_about_permissions},
    data_dir::DataDir,
    options::{ClusterOptions, NodeOptions},
    parts, preflight,
    registries::Registries,
};
use control_plane::{checks, join, membership::chosen::ChosenTokens};
use host::name;
use node_agent::containerd::hosts;

/// Checks the parts' settings, with a `server`'s if the machine is one. The parts log their warnings when they start.
pub fn before_start(node: &NodeOptions, server: Option<&ClusterOptions>) -> anyhow::Result<()> {
    warn_about_permissions();
    parts::quietly(|| server.map_or_else(|| parts::check_node(node), parts::check_server))?;
    // Add-ons such as Spegel change containerd's files. That must not keep a node of a cluster down, so it only warns.
    let data_dir = DataDir::at(&node.data.data_dir);
    if data_dir.is_server() || data_dir.is_worker() { Ok(()) } else { hosts::check(&Registries::of(node)?) }
}

pub fn run(options: &ClusterOptions) -> anyhow::Result<()> {
    let node = &options.node;
    name::node_name(node.node_name.as_deref())?;
    preflight::tls_names(&options.tls_san)?;
    network::NodeNetwork { mtu: node.mtu, ..network::NodeNetwork::new("") }.check().context("--mtu")?;
    join::check_arguments(config_file::value("server"), config_file::value("token"))?;
    let data_dir = DataDir::at(&node.data.data_dir);
    if !data_dir.is_worker() {
        ChosenTokens::read(options, None)?;
    }
    // An existing cluster has stored ranges in place of the defaults.
    if config_file::value("server").is_none() && !data_dir.is_server() {
        checks::check_new_ranges(options)?;
    }
    parts::check_server(options)?;
    #[cfg(feature = "embedded-store")]
    check_backups(options)?;
    hosts::check(&Registries::of(node)?)?;
    warn_about_permissions();
    let errors = manifests::check(&options.parts.manifests_dir);
    ensure!(errors.is_empty(), "{}", errors.join("\nrudder: "));
    config_file::paths().for_each(|path| println!("read {}", path.display()));
    println!("the configuration is valid");
    Ok(())
}

#[cfg(feature = "embedded-store")]
fn check_backups(options: &ClusterOptions) -> anyhow::Result<()> {
    use target::{exposure::CURE, exposure_check};

    backup::keeper::check(&options.backup, options.store.is_embedded())?;
    let data_dir = DataDir::at(&options.node.data.data_dir);
    let joins = config_file::value("server").is_some() && options.first_server.is_none();
    for warning in
        exposure_check::check(&options.backup, &data_dir, !joins && exposure_check::has_no_cluster(&data_dir))?
    {
        eprintln!("rudder: warning: {warning}; {CURE}");
    }
    Ok(())
}
