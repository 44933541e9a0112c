//! The step between the start of the store and that of the API server.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use client::{Client, Compare, Get, Op, Put, Txn};
use cluster_config::{built_ins::Disabled, data_dir::DataDir, options::ClusterOptions};
use credentials::{certificates, encryption, generation::KeyGeneration};
use host::files;
use node_agent::{node::Node, version};

use crate::{
    checks::checked_node,
    halt::{Halt, unless_full},
    key_reloader,
    membership::local::LocalMember,
    rotation::installer::KeyInstaller,
    stored_cluster, virtual_ip,
};

/// Names the server that has generated the keys of a cluster in an external store.
const FOUNDER_KEY: &str = "/rudder/founder";

/// What the API server and the other components are started with.
pub struct Prepared {
    pub node: Node,
    pub current: KeyGeneration,
    pub installer: KeyInstaller,
    pub config: apiserver::Config,
    pub has_own_encryption: bool,
}

/// Checks the flags against the stored cluster, and opens its keys. It is safe to repeat.
pub async fn prepare(options: &ClusterOptions, data_dir: &DataDir, local: &LocalMember) -> Result<Prepared, Halt> {
    local.wait_for_store().await?;
    local.check_successors().await?;
    let (node, installer) = settle(options, data_dir, local).await?;
    if local.state().peer.is_some_and(|peer| peer.ip() != node.address) {
        return Err(Halt::NewAddress(node.address));
    }
    local.register(&node, options, &crate::api_server::configured_hosts(options)?).await?;
    installer.register().await?;
    let current = KeyGeneration::open(&data_dir.pki())?;
    let distant_workers = stored_cluster::nodes(local.store(), options, version::was_distant);
    local.check_worker_versions(distant_workers, &current).await?;
    let mut config = key_reloader::api_config(options, &node, &current)?;
    let has_own_encryption = config.encryption.is_some();
    encryption::configure(&mut config, local.store(), &data_dir.pki()).await?;
    Ok(Prepared { node, current, installer, config, has_own_encryption })
}

/// Checks this server against the stored cluster, and records what the flags change in it.
async fn settle(
    options: &ClusterOptions,
    data_dir: &DataDir,
    local: &LocalMember,
) -> anyhow::Result<(Node, KeyInstaller)> {
    let store = local.store();
    let setting = if options.store.is_embedded() { "store" } else { "--etcd-servers" };
    let name = data_dir.node_name(options.node.node_name.as_deref())?;
    let ranges = local.state().ranges.map(|ranges| ranges.parse()).transpose()?;
    let remembered = stored_cluster::Remembered { ranges, disabled: Disabled::read(&data_dir.disabled())? };
    let stored = stored_cluster::read(store, options, &name, remembered).await.context(setting)?;
    let mut node = checked_node(options, data_dir, &stored)?;
    ensure!(
        stored.exists || local.state().others.is_empty(),
        "{setting} holds no cluster, but this server is one of several"
    );
    stored.disabled.iter().cloned().for_each(|disabled| node.built_ins.set(disabled));
    if !data_dir.is_rudders() {
        data_dir.save_node_name(&name)?;
    }
    if !options.store.is_embedded() && !data_dir.external_store_marker().exists() {
        files::write(&data_dir.external_store_marker(), "", 0o600)?;
    }

    let is_replaced = data_dir.replacement_marker().exists();
    if stored.authority.is_none() && !is_replaced && !options.store.is_embedded() && !data_dir.is_server() {
        claim(store, format!("{name} at {}", SocketAddr::new(node.address, options.port))).await?;
    }
    let installer = KeyInstaller::open(store.clone(), data_dir, &name, options.store.is_embedded()).await?;
    if let Some(announced) = stored.authority.as_ref().filter(|_| !is_replaced && !options.store.is_embedded()) {
        let own = files::read_if_exists(&data_dir.pki().join("ca.crt"))?;
        ensure!(
            own.is_some_and(|own| certificates::share_a_key(&own, announced)),
            "--etcd-servers holds a cluster with another certificate authority: join it with `rudder join \
             --control-plane`, copy a server's pki directory to {}, or run `rudder replace-authority` if its keys are \
             gone",
            data_dir.pki().display()
        );
    }
    if is_replaced {
        stored_cluster::revoke_enrollment(store).await?;
    }
    node.virtual_ip = virtual_ip::resolve(options, &stored, store, &node).await?;
    Ok((node, installer))
}

/// Lets one of the servers that find no authority in a store generate the keys. It can repeat an interrupted start.
async fn claim(store: &Client, own: String) -> anyhow::Result<()> {
    let put = Op::put(Put::new(FOUNDER_KEY, own.clone()));
    let claimed = store.txn(Txn::new().when(Compare::version(FOUNDER_KEY).equals(0)).then(put)).await;
    unless_full(claimed.map(drop).map_err(Into::into), "this server cannot claim it")?;
    if let Some(founder) = store.get(Get::key(FOUNDER_KEY)).await?.kvs.first() {
        let founder = String::from_utf8_lossy(&founder.value);
        ensure!(
            founder == own,
            "the server {founder} has created a cluster in --etcd-servers: join it with `rudder join \
             --control-plane`, or run `rudder replace-authority` if its keys are gone"
        );
    }
    Ok(())
}
