//! Says what the NetworkPolicies do with the first packet of a connection, without the kernel.

use std::net::IpAddr;

use api_types::{
    core::{Namespace, Pod, Protocol},
    networking::NetworkPolicy,
};

use super::{
    blocks::Blocks,
    ports,
    rules::{Direction, Rule},
    selector::PodSelector,
};
use crate::{kernel::Family, objects::transport_protocol};

/// One end of a connection.
#[derive(Clone, Copy)]
pub struct Peer<'a> {
    pub address: IpAddr,
    /// `None` for an address outside the pod network, which only an `ipBlock` selects.
    pub pod: Option<&'a Pod>,
    /// The pod's namespace.
    pub namespace: Option<&'a Namespace>,
}

/// A packet after the address and port of a Service have been replaced by those of an endpoint.
pub struct Packet<'a> {
    pub from: Peer<'a>,
    pub to: Peer<'a>,
    pub protocol: Protocol,
    pub port: i32,
}

pub enum Verdict<'a> {
    /// No policy isolates the pod in this direction.
    NotIsolated,
    /// The first policy that allows the packet.
    Allowed(&'a NetworkPolicy),
    /// The policies that isolate the pod. None of them allows the packet.
    Denied(Vec<&'a NetworkPolicy>),
}

impl Direction {
    /// Whether the policy isolates the pod in this direction.
    pub fn isolates(self, policy: &NetworkPolicy, pod: &Pod) -> bool {
        self.applies(policy) && PodSelector::of_policy(policy).matches(pod, None)
    }
}

impl Packet<'_> {
    /// The verdict at the source for egress, and at the destination for ingress. A packet must pass both.
    pub fn verdict<'a>(
        &self,
        direction: Direction,
        policies: impl IntoIterator<Item = &'a NetworkPolicy>,
    ) -> Verdict<'a> {
        let own = if direction == Direction::Ingress { self.to.pod } else { self.from.pod };
        let isolating = policies.into_iter().filter(|policy| own.is_some_and(|pod| direction.isolates(policy, pod)));
        let isolating: Vec<&NetworkPolicy> = isolating.collect();
        let allows =
            |policy: &&NetworkPolicy| direction.rules(policy).iter().any(|rule| self.matches(policy, rule, direction));
        match isolating.iter().copied().find(allows) {
            Some(policy) => Verdict::Allowed(policy),
            None if isolating.is_empty() => Verdict::NotIsolated,
            None => Verdict::Denied(isolating),
        }
    }

    fn matches(&self, policy: &NetworkPolicy, rule: &Rule<'_>, direction: Direction) -> bool {
        let other = if direction == Direction::Ingress { self.from } else { self.to };
        let mut selectors = rule.peers.iter().filter_map(|peer| PodSelector::of_peer(policy, peer));
        let is_selected = rule.peers.is_empty()
            || other.pod.is_some_and(|pod| selectors.any(|selector| selector.matches(pod, other.namespace)));
        let is_in_block = Blocks::new(rule.peers, Family::of(other.address)).contains(other.address);

        let has_number = ports::allows(rule.ports, &self.protocol, self.port, "");
        let mut named = self.to.pod.into_iter().flat_map(|pod| ports::resolve(&ports::named(rule.ports), pod));
        let has_name = named.any(|(protocol, port)| {
            Some(protocol) == transport_protocol(&self.protocol) && i32::from(port) == self.port
        });
        // The named ports of an egress rule resolve only against the pods that its selectors select.
        is_selected && (has_number || has_name)
            || is_in_block && (has_number || has_name && direction == Direction::Ingress)
    }
}
