//! `--virtual-ip`: one address for the API and the sites. This module has the setting, and `candidate` the election.

mod candidate;

use std::{collections::BTreeSet, io::ErrorKind, net::IpAddr, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use client::{Delete, Get, Put, Watch};
use cluster_config::options::{ClusterOptions, virtual_ip::VirtualIp};
use network::floating::{self, FloatingAddress};
use node_agent::node::Node;
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tracing::warn;

pub use self::candidate::start;
use crate::{membership::servers, stored_cluster::StoredCluster};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const FLAG: &str = "--virtual-ip";
const PREFIX: &str = "/rudder/virtual-ip/";
const ADDRESS_KEY: &str = "/rudder/virtual-ip/address";
/// The address follows this prefix. The value is the holder's node name.
const HOLDER_PREFIX: &str = "/rudder/virtual-ip/holder/";

/// Checks the flag against this machine.
pub fn check(flag: Option<VirtualIp>, node: &Node) -> anyhow::Result<()> {
    match flag {
        Some(VirtualIp::Address(address)) => usable(address, node).map(drop).context(FLAG),
        _ => Ok(()),
    }
}

/// Stores the flag if [`check`] accepts it, and returns the cluster's virtual IP if this server can hold it.
pub async fn resolve(
    options: &ClusterOptions,
    cluster: &StoredCluster,
    store: &client::Client,
    node: &Node,
) -> anyhow::Result<Option<IpAddr>> {
    let flag = options.virtual_ip;
    let stored = store.get(Get::key(ADDRESS_KEY)).await?;
    let stored = stored.kvs.first().and_then(|kv| str::from_utf8(&kv.value).ok()?.parse::<IpAddr>().ok());
    if let Some(VirtualIp::Address(address)) = flag
        && stored != Some(address)
        && let Ok(floating) = usable(address, node)
    {
        if !floating.is_in_use(&[]).await? {
            store.put(Put::new(ADDRESS_KEY, address.to_string())).await?;
            return Ok(Some(address));
        }
        cluster.tolerate::<()>(Err(anyhow!("{FLAG}: another machine has the address {address}")))?;
    }
    match (flag, stored) {
        (_, None) => Ok(None),
        (Some(VirtualIp::None), Some(_)) => Ok(store.delete(Delete::key(ADDRESS_KEY)).await.map(|_| None)?),
        (_, Some(address)) => match usable(address, node) {
            Ok(floating) if !is_held_by_stranger(store, (address, options.port), &floating).await? => Ok(Some(address)),
            unusable => {
                let cause = unusable.err().unwrap_or_else(|| anyhow!("a machine outside the cluster has {address}"));
                warn!("this server does not use the virtual IP: {cause}");
                Ok(None)
            }
        },
    }
}

/// The cluster's virtual IP, and an earlier one that a server holds until it restarts.
pub(crate) async fn in_use(store: &client::Client) -> client::Result<BTreeSet<IpAddr>> {
    let records = store.get(Get::prefix(PREFIX)).await?.kvs;
    let texts = records.iter().map(|record| record.key.strip_prefix(HOLDER_PREFIX.as_bytes()).unwrap_or(&record.value));
    Ok(texts.filter_map(|text| str::from_utf8(text).ok()?.parse().ok()).collect())
}

/// Waits until [`in_use`] differs from `known`.
pub async fn changed(store: &client::Client, known: &BTreeSet<IpAddr>) -> client::Result<()> {
    let mut records = store.watch(Watch::prefix(PREFIX)).await?;
    while in_use(store).await? == *known {
        records.next().await?;
    }
    Ok(())
}

/// Whether the address is answered although no server holds it. A restored copy of a cluster must neither take the
/// original's address nor write it into `admin.conf`, whose credentials the original accepts.
async fn is_held_by_stranger(
    store: &client::Client,
    (address, port): (IpAddr, u16),
    floating: &FloatingAddress,
) -> anyhow::Result<bool> {
    let is_free = async || anyhow::Ok(store.get(Get::key(holder_key(address))).await?.kvs.is_empty());
    let hosts = Vec::from_iter(servers::list(store).await?.iter().filter_map(|server| host_of(&server.url)));
    let began = Instant::now();
    // A server may take the address during the probe.
    while is_free().await? && floating.is_in_use(&hosts).await? && is_free().await? {
        // A former server that has just been stopped keeps the address for a while, but has no API there.
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await;
        let is_stopped = matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused);
        if !is_stopped || began.elapsed() > floating::LIFETIME {
            return Ok(true);
        }
    }
    Ok(false)
}

fn host_of(url: &str) -> Option<IpAddr> {
    url.parse::<http::Uri>().ok()?.host()?.trim_matches(['[', ']']).parse().ok()
}

fn holder_key(address: IpAddr) -> String {
    format!("{HOLDER_PREFIX}{address}")
}

/// Its value is a node name. It is below [`HOLDER_PREFIX`] so that a restore deletes it.
fn successor_key(address: IpAddr) -> String {
    format!("{HOLDER_PREFIX}{address}/successor")
}

fn usable(address: IpAddr, node: &Node) -> anyhow::Result<FloatingAddress> {
    ensure!(
        node.addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4()),
        "{address} is of another IP family than the node's address"
    );
    for range in node.ranges.both() {
        ensure!(!range.contains(&address), "{address} is in the cluster's range {range}");
    }
    Ok(FloatingAddress::new(address)?)
}
