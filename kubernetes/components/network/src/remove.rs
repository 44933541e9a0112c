//! Removes everything that this crate has put on a node.

use std::{fs, io::ErrorKind, path::Path};

use crate::{
    Error, balancer,
    dns::remove as remove_dns,
    firewall, floating, host_ports,
    kernel::{delete_table, exec, links},
    pod_network::{self, BRIDGE, cni},
    policies::remove_tables as remove_policy_tables,
    reachability, replicas,
    routes::remove as remove_routes,
    services::remove_services,
};

/// Removes all tables, chains, routes, devices and CNI files of this crate. The pods must have been removed before.
///
/// Anything that is already missing is skipped, and the first failure is returned. Sysctls stay, since other programs
/// may rely on them by now.
pub async fn remove_all(conf_dir: &Path) -> Result<(), Error> {
    remove_policies().await?;
    remove_services().await?;
    remove_dns().await?;
    balancer::remove().await?;
    reachability::remove().await?;
    replicas::remove().await?;
    floating::remove()?;
    let path = Path::new("/var/lib/cni/networks").join(pod_network::NAME);
    // host-local keeps one file for each address and no directories.
    let leases = fs::read_dir(&path).and_then(|mut leases| leases.try_for_each(|lease| fs::remove_file(lease?.path())));
    match leases.and_then(|()| fs::remove_dir(&path)) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(Error::File { path, source }),
        _ => remove_pod_network(conf_dir).await,
    }
}

/// Removes the rules that enforce NetworkPolicies.
pub async fn remove_policies() -> Result<(), Error> {
    remove_policy_tables().await
}

/// Removes what [`crate::run_node_network`] has set up. The IPAM leases stay, since running pods keep their addresses.
pub async fn remove_pod_network(conf_dir: &Path) -> Result<(), Error> {
    for table in [pod_network::TABLE, host_ports::TABLE] {
        delete_table(table).await?;
    }
    firewall::remove().await?;
    let links = links::all().await?;
    remove_routes(&links).await?;
    if is_configured(conf_dir) && links::named(&links, BRIDGE).is_some() {
        exec::run("ip", &["link", "delete", BRIDGE], "").await?;
    }
    cni::remove(conf_dir, None)
}

/// The bridge is ours only if the CNI configuration is.
fn is_configured(conf_dir: &Path) -> bool {
    cni::FILES.iter().any(|name| conf_dir.join(name).exists())
}
