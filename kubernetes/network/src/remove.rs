//! Takes away all that this crate left on a node.

use std::{fs, io::ErrorKind, path::Path};

use crate::{
    Error, dns, firewall, host_ports,
    kernel::links,
    nft,
    pod_network::{self, BRIDGE, cni},
    policies, routes, services,
};

/// Pods must be gone before. What is missing already is no error; the first thing that cannot be removed is. Kernel
/// settings stay, since other programs may rely on them by now.
pub async fn remove_all(conf_dir: &Path) -> Result<(), Error> {
    nft::apply(&[pod_network::TABLE, host_ports::TABLE, policies::TABLE].map(nft::delete_table).concat()).await?;
    services::remove_services().await?;
    dns::remove().await?;
    firewall::remove().await?;
    let links = links::all().await?;
    routes::remove(&links).await?;
    // The bridge and the addresses given to pods are ours only if the configuration is.
    if !cni::FILES.iter().any(|name| conf_dir.join(name).exists()) {
        return Ok(());
    }
    if links::named(&links, BRIDGE).is_some() {
        nft::run("ip", &["link", "delete", BRIDGE], "").await?;
    }
    let path = Path::new("/var/lib/cni/networks").join(pod_network::NAME);
    // host-local keeps one file for each address and no directories.
    let leases = fs::read_dir(&path).and_then(|mut leases| leases.try_for_each(|lease| fs::remove_file(lease?.path())));
    match leases.and_then(|()| fs::remove_dir(&path)) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(Error::File { path, source }),
        _ => cni::remove(conf_dir, None),
    }
}
