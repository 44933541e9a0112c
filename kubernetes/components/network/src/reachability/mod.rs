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
mod peers;
mod probes;
mod resets;

use std::{collections::BTreeSet, convert::Infallible, net::IpAddr, time::Duration};

use api_client::Client;
use api_types::{ApiObject as _, core::Node};
use tokio::{sync::watch, time::MissedTickBehavior};
use tracing::{info, warn};

pub use self::endpoints::{avoid, has_endpoint_on};
use self::{
    detector::{Detector, Status},
    probes::Probes,
};
use crate::{Error, kernel::sysctl};

const TICK: Duration = Duration::from_millis(250);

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
            never = self.detect(client, (name, address), probes, is_current) => Ok(never),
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
        (name, own): (&str, IpAddr),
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
            let first = if has_peers {
                ticks.tick().await;
                None
            } else {
                Some(changes.recv().await)
            };
            let mut is_stale = false;
            for change in first.into_iter().chain(std::iter::from_fn(|| changes.try_recv())) {
                is_stale |= peers::are_affected(&change);
                if peers::is_report(&change) {
                    detector.hear_from_api(change.object().name());
                }
            }
            if is_stale {
                let (machines, cluster_size) = peers::peers(name, own, &nodes.list(""));
                has_peers = !machines.is_empty();
                detector.set_peers(machines, cluster_size);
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
