//! Finds the machines that this node cannot reach, so that its traffic avoids them long before the API knows.
//!
//! ```text
//! probes (ICMP, TCP) ──> detector ──> Reachability ──┬─> endpoints: the service proxy, the Ingress and DNS
//!                                                    ├─> resets: the connections that lead there
//!                                                    └─> on a server, the report to the node controller
//! ```
//!
//! The other machine's kernel answers the probes. So it counts as alive while `rudder` there is stopped, hung or slow,
//! as its containers are. Nothing here needs the API server once the informers have synced.

mod detector;
mod endpoints;
mod probes;
mod resets;

use std::{collections::BTreeSet, convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use api_client::{Client, Delta};
use api_types::{
    ApiObject as _,
    core::{Node, NodeAddressType},
};
use tokio::{sync::watch, time::MissedTickBehavior};
use tracing::{info, warn};

pub use self::endpoints::{avoid, has_endpoint_on};
use self::{
    detector::{Detector, Status},
    probes::Probes,
};
use crate::{
    Error,
    kernel::{Family, sysctl},
    objects,
};

const TICK: Duration = Duration::from_millis(250);
/// In a larger cluster only the servers probe the workers. A neighbour entry on each node for every other one would
/// fill the kernel's table, and the link with ARP requests.
const MAX_FULL_MESH: usize = 256;
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Only Rudder's workers have it.
const VERSION_ANNOTATION: &str = "rudder.io/version";

/// The names of Nodes.
pub type Machines = BTreeSet<String>;

/// What this node knows of the other machines. Clones share it.
#[derive(Clone, Default)]
pub struct Reachability {
    silent: watch::Sender<Machines>,
    lost: watch::Sender<Machines>,
    avoided: watch::Sender<Machines>,
}

impl Reachability {
    /// The machines that have missed their last few probes, which packet loss can cause too. It is empty while this node
    /// is cut off itself.
    #[must_use]
    pub fn silent(&self) -> watch::Receiver<Machines> {
        self.silent.subscribe()
    }

    /// The machines whose endpoints should get no traffic.
    #[must_use]
    pub fn avoided(&self) -> watch::Receiver<Machines> {
        self.avoided.subscribe()
    }

    /// Probes the other machines, and resets the connections to those that are lost. `address` is this node's.
    ///
    /// `is_current` says that the API shows no pod of this node as ready that does not run. The client's shared
    /// informers must be allowed to watch Nodes and EndpointSlices.
    pub async fn run(
        &self,
        client: &Client,
        (name, address): (&str, IpAddr),
        is_current: watch::Receiver<bool>,
    ) -> Result<Infallible, Error> {
        let probes = Probes::open(address).map_err(|error| Error::Option(format!("cannot send probes: {error}")))?;
        if let Err(error) = keep_neighbours(address) {
            warn!(%error, "connections may fail when the link is down for a moment");
        }
        tokio::select! {
            never = self.detect(client, name, probes, is_current) => Ok(never),
            never = resets::run(client, self.lost.subscribe()) => Ok(never),
        }
    }

    /// Takes all machines for reachable again, after [`Self::run`] has been dropped.
    pub async fn remove(&self) -> Result<(), Error> {
        self.publish(&Detector::default());
        resets::remove().await
    }

    async fn detect(
        &self,
        client: &Client,
        name: &str,
        mut probes: Probes,
        is_current: watch::Receiver<bool>,
    ) -> Infallible {
        let nodes = client.informer::<Node>();
        let mut changes = nodes.subscribe();
        let mut detector = Detector::default();
        let mut ticks = tokio::time::interval(TICK);
        // A process that was frozen must not make up for its probes in one burst, which nobody could answer in time.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_peers = false;
        loop {
            let mut is_stale = false;
            if has_peers {
                ticks.tick().await;
            } else {
                is_stale = affects_peers(&changes.recv().await);
            }
            while let Some(change) = changes.try_recv() {
                is_stale |= affects_peers(&change);
            }
            if is_stale {
                let all = nodes.list("");
                let cluster = Vec::from_iter(all.iter().filter(|node| runs_rudder(node)));
                let peers = peers(name, probes.family(), &cluster);
                has_peers = !peers.is_empty();
                detector.set_peers(peers, cluster.len());
            }
            for (address, sign) in probes.signs() {
                detector.hear(address, sign);
            }
            self.publish(&detector);
            let is_current = *is_current.borrow();
            for probe in detector.tick() {
                probes.send(probe, is_current);
            }
        }
    }

    fn publish(&self, detector: &Detector) {
        let troubled = Vec::from_iter(detector.troubled());
        let select = |wanted: &[Status]| -> Machines {
            troubled.iter().filter(|(_, status)| wanted.contains(status)).map(|(name, _)| (*name).to_owned()).collect()
        };
        let avoided = select(&[Status::Lost, Status::Returning]);
        for node in avoided.difference(&self.avoided.borrow()) {
            warn!(node, "the machine does not answer, so its endpoints get no traffic from this node");
        }
        for node in self.avoided.borrow().difference(&avoided) {
            info!(node, "the machine is no longer avoided");
        }
        // An only server keeps its majority when its own link fails, and must not gather the pods of all workers then.
        let silent = select(if detector.is_isolated() { &[] } else { &[Status::Suspect, Status::Lost] });
        for (sender, machines) in
            [(&self.avoided, avoided), (&self.lost, select(&[Status::Lost])), (&self.silent, silent)]
        {
            if *sender.borrow() != machines {
                sender.send_replace(machines);
            }
        }
    }
}

pub(crate) async fn remove() -> Result<(), Error> {
    resets::remove().await
}

/// Lets the link of this address keep its neighbours while it has no carrier. The kernel would otherwise ask for them in
/// vain meanwhile, and refuse the connections that wait for the answer.
fn keep_neighbours(address: IpAddr) -> Result<(), Error> {
    let interfaces = if_addrs::get_if_addrs().map_err(Error::Netlink)?;
    let Some(link) = interfaces.iter().find(|interface| interface.ip() == address) else { return Ok(()) };
    let settings = [("ipv4", "arp"), ("ipv6", "ndisc")];
    let settings =
        settings.map(|(family, protocol)| format!("net/{family}/conf/{}/{protocol}_evict_nocarrier", link.name));
    // They exist since Linux 5.16.
    settings.iter().filter(|name| sysctl::exists(name)).try_for_each(|name| sysctl::set(name, 0))
}

fn is_server(node: &Node) -> bool {
    node.label(SERVER_LABEL).is_some()
}

fn runs_rudder(node: &Node) -> bool {
    is_server(node) || node.annotation(VERSION_ANNOTATION).is_some()
}

fn affects_peers(change: &Delta<Node>) -> bool {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return true };
    (is_server(old), runs_rudder(old), &old.status.addresses)
        != (is_server(new), runs_rudder(new), &new.status.addresses)
}

/// The name and address of each machine that the node `own` probes. Each of them probes that node too.
fn peers(own: &str, family: Family, cluster: &[&Arc<Node>]) -> Vec<(String, IpAddr)> {
    let probes_all = cluster.len() <= MAX_FULL_MESH || cluster.iter().any(|node| node.name() == own && is_server(node));
    let others = cluster.iter().filter(|node| node.name() != own && (probes_all || is_server(node)));
    let peer = |node: &&Arc<Node>| {
        let address = objects::node_addresses(node, NodeAddressType::InternalIP).find(|it| Family::of(*it) == family);
        Some((node.name().to_owned(), address?))
    };
    others.filter_map(peer).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn in_a_large_cluster_workers_probe_only_the_servers() {
        let node = |number: usize| {
            let labels = if number < 3 { json!({SERVER_LABEL: ""}) } else { json!({}) };
            let address = json!({"type": "InternalIP", "address": format!("10.0.{}.{}", number / 200, number % 200)});
            let metadata = json!({"name": number.to_string(), "labels": labels});
            objects::fixture::<Node>(json!({"metadata": metadata, "status": {"addresses": [address]}}))
        };
        let all = Vec::from_iter((0..=MAX_FULL_MESH).map(node));
        let count = |own, size| peers(own, Family::V4, &Vec::from_iter(all.iter().take(size))).len();
        assert_eq!([count("0", MAX_FULL_MESH), count("7", MAX_FULL_MESH)], [MAX_FULL_MESH - 1; 2]);
        assert_eq!([count("0", all.len()), count("7", all.len())], [MAX_FULL_MESH, 3]);
    }
}
