//! Keeps machines outside the cluster from pods, cluster IPs and the cluster's DNS.
//!
//! A node forwards packets, so any neighbour could reach them by adding a route. What is published, such as a node
//! port, a load balancer's address or a host port, has its destination translated, and passes. The chains are part of
//! the pod network's table.

use ipnet::IpNet;

use crate::{
    kernel::{Commands, Family, Field, Hook, Rule, links::Link},
    routes::{Plan, tunnel, wireguard},
};

/// The chain that drops a packet unless its source is in the cluster or allowed.
const CHECK: &str = "check-source";
/// The chain that finds the packets for the cluster's own addresses.
const OUTSIDE: &str = "from-outside";

pub struct Perimeter<'a> {
    pub plan: &'a Plan,
    pub links: &'a [Link],
    /// The interfaces of this node's pods. With another pod network they are unknown, and only cluster IPs are guarded.
    pub pod_interface: Option<&'static str>,
    pub cluster_ranges: &'a [IpNet],
    pub service_ranges: Vec<IpNet>,
    pub direct_clients: &'a [IpNet],
}

impl Perimeter<'_> {
    pub fn definition(&self) -> Commands {
        let mut commands = Commands::default();
        for family in Family::available().filter(|family| !family.ranges(&self.plan.own_ranges).is_empty()) {
            let allowed = Rule::new(family).address(Field::Source, self.allowed_sources());
            commands.chain(family, CHECK, [allowed.negated().drop()]);
            commands.chain(family, OUTSIDE, self.destination_rules(family));
            // Only after routing can a packet for a pod be told from one that another bridge, such as Docker's, passes on.
            for (name, hook) in [("perimeter-input", Hook::Input), ("perimeter-forward", Hook::Forward)] {
                commands.base_chain(family, name, hook.filter(-5), self.interface_rules(family));
            }
        }
        commands
    }

    /// The interfaces of pods and tunnels. A tunnel checks its peers itself.
    fn inner_interfaces(&self) -> impl Iterator<Item = &'static str> {
        self.pod_interface.into_iter().flat_map(|pods| [pods, wireguard::NAME].into_iter().chain(tunnel::NAMES))
    }

    fn interface_rules(&self, family: Family) -> Vec<Rule> {
        let from = |name: &str| Rule::new(family).interface(Field::Input, name);
        let mut rules = vec![Rule::new(family).established().accept()];
        if self.pod_interface.is_some() {
            rules.extend(self.inner_interfaces().chain(["lo"]).map(|name| from(name).accept()));
            rules.push(Rule::new(family).goto(OUTSIDE));
        } else {
            let is_uplink = |link: &&Link| link.name != "lo" && self.plan.own_addresses.iter().any(|it| link.has(*it));
            rules.extend(self.links.iter().filter(is_uplink).map(|link| from(&link.name).goto(OUTSIDE)));
        }
        rules
    }

    fn destination_rules(&self, family: Family) -> Vec<Rule> {
        let rule = || Rule::new(family);
        let services = || self.service_ranges.iter().copied();
        let mut rules =
            vec![rule().address(Field::OriginalDestination, services()).goto(CHECK), rule().translated().accept()];
        rules.extend(self.inner_interfaces().map(|name| rule().interface(Field::Output, name).goto(CHECK)));
        // These are the DNS address, and the node's addresses on the bridge and in the tunnels.
        let own_ranges = self.pod_interface.iter().flat_map(|_| self.plan.own_ranges.iter().copied());
        let inner_addresses = rule().address(Field::Destination, services().chain(own_ranges));
        rules.push(inner_addresses.local(Field::DestinationType).goto(CHECK));
        rules
    }

    /// The sources of the cluster's packets that need no tunnel, and the clients that the operator has allowed.
    fn allowed_sources(&self) -> Vec<IpNet> {
        let plan = self.plan;
        let mut sources = self.direct_clients.to_vec();
        sources.extend(plan.peers.union(&plan.other_peer_addresses).copied().map(IpNet::from));
        match self.pod_interface {
            Some(_) => sources.extend(plan.routes.iter().filter(|route| route.mac.is_none()).map(|route| route.range)),
            None => sources.extend(self.cluster_ranges),
        }
        sources
    }
}
