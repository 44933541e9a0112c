//! What a plan found out about each object, from which the controller writes statuses and Services.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::Key;

use super::{Gateway, Id, Kind, Policy, Route};

/// The API's limit on the ancestors of a policy.
pub const MAX_ANCESTORS: usize = 16;

/// The reason and the message of a condition that does not hold.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub reason: &'static str,
    pub message: String,
}

impl Fault {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

#[derive(Default)]
pub struct Outcome {
    pub gateways: Vec<GatewayOutcome>,
    /// Those with a parent of ours.
    pub routes: BTreeMap<Id, (Arc<Route>, Vec<ParentOutcome>)>,
    /// With the Gateways that have a route to one of the policy's Services.
    pub policies: BTreeMap<Key, PolicyOutcome>,
}

impl Outcome {
    /// Those of all Gateways and ListenerSets.
    pub fn listeners(&mut self) -> impl Iterator<Item = &mut ListenerOutcome> {
        self.gateways.iter_mut().flat_map(|it| &mut it.parents).flat_map(|it| &mut it.listeners)
    }
}

pub struct GatewayOutcome {
    /// The Gateway, and then its ListenerSets.
    pub parents: Vec<Listeners>,
    /// Whether a listener is on port 80 or 443 of the nodes.
    pub uses_shared_ports: bool,
    /// The ports that its Service must have.
    pub ports: BTreeSet<u16>,
    pub requested_addresses: Vec<IpAddr>,
    /// Of its client certificate.
    pub unresolved: Option<Fault>,
    pub allows_insecure_clients: bool,
}

impl GatewayOutcome {
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.parents[0].object
    }
}

/// A Gateway or a ListenerSet.
pub struct Listeners {
    pub object: Arc<Gateway>,
    pub rejected: Option<Fault>,
    pub listeners: Vec<ListenerOutcome>,
}

#[derive(Clone, Default)]
pub struct ListenerOutcome {
    pub name: String,
    pub kinds: Vec<Kind>,
    pub attached_routes: usize,
    pub rejected: Option<Fault>,
    pub unresolved: Option<Fault>,
    /// Why an accepted listener cannot serve.
    pub unusable: Option<Fault>,
    /// Whether its port has no node port yet.
    pub is_pending: bool,
}

#[derive(Clone, Default, PartialEq)]
pub struct ParentOutcome {
    /// In the route's `parentRefs`.
    pub index: usize,
    pub rejected: Option<Fault>,
    pub unresolved: Option<Fault>,
    /// What is not served of an accepted route.
    pub dropped: Option<Fault>,
}

pub struct PolicyOutcome {
    pub policy: Arc<Policy>,
    pub ancestors: BTreeSet<Key>,
    pub rejected: Option<Fault>,
    pub unresolved: Option<Fault>,
}
