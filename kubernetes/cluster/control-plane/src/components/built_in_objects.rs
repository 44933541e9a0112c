//! The objects that exist only while their part is enabled.

use addons::{objects, remove};
use api_client::Client;
use cluster_config::built_ins::BuiltIn;
use host::supervisor::Supervisor;
use node_agent::node::Node;

/// Creates or removes the DNS Service and the StorageClasses, at a server's start and whenever `--disable` changes.
pub fn start(supervisor: &mut Supervisor, node: &Node, client: &Client) -> anyhow::Result<()> {
    let addresses = node.ranges.dns_addresses()?;
    let creator = client.clone();
    let remover = client.clone();
    let create = move |_| objects::reconcile_dns_service(creator.clone(), addresses.clone());
    supervisor.spawn("DNS Service", node.built_ins.switch(BuiltIn::Dns, create, move || remove::dns(remover.clone())));

    let creator = client.clone();
    let remover = client.clone();
    #[cfg(feature = "embedded-store")]
    let create = move |_| objects::reconcile_storage_classes(creator.clone());
    // Such a build has no provisioner for images.
    #[cfg(not(feature = "embedded-store"))]
    let create = move |_| objects::reconcile_storage_class(creator.clone());
    let remove = move || remove::local_path(remover.clone());
    supervisor.spawn("StorageClass", node.built_ins.switch(BuiltIn::LocalPath, create, remove));
    Ok(())
}
