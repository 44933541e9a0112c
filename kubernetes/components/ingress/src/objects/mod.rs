//! The objects that the controller and the nodes both read, and the names of those through which they communicate.

mod gateways;
mod ingresses;
mod references;
mod sources;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::IpAddr};

use api_client::{Cached, Client, Delta, Informer, Key, Selection, Subscription};
use api_types::{
    ApiObject as _, BuiltIn,
    core::{Node, NodeAddressType},
};
use tokio::task::AbortHandle;

pub use self::{
    gateways::Gateways,
    ingresses::Ingresses,
    sources::{Sources, Used},
};
use crate::plan::{self, acme, settings};

/// Chooses the nodes that run a proxy. A node cannot give it to itself.
pub const NODE_LABEL: &str = "node-role.kubernetes.io/ingress";
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The state of a node's proxy: [`SERVING`], or why it is not. It is absent while no proxy is wanted.
pub const NODE_STATE: &str = "rudder.io/ingress";
pub const SERVING: &str = "serving";
/// The ports that a node's proxy listens on, with commas between them. [`NODE_STATE`] is only about 80 and 443.
pub const NODE_PORTS: &str = "rudder.io/ingress-ports";
/// The namespace of the last pod that had port 80 or 443 of a node. The scheduler keeps other namespaces' pods from a
/// serving proxy's ports, but this one's get them back: the proxy may have taken them while a pod was replaced.
pub const NODE_YIELDS_TO: &str = "rudder.io/ingress-yields-to";
/// The virtual IP at which a server's proxy may be reached too. Workers have no other way to learn it.
pub const NODE_VIRTUAL_IP: &str = "rudder.io/ingress-virtual-ip";
/// The ConfigMap in `kube-system` that records the owners of hosts, and its key.
pub const RECORD: &str = "rudder-ingress-hosts";
pub const RECORD_KEY: &str = "owners";
/// The record has this key while a cloud provider manages nodes, so that all nodes know alike.
pub const CLOUD_KEY: &str = "cloud";
/// The record has this key if [`settings::ISOLATE`] is off by default. An upgraded cluster lacks it.
pub const SHARED_KEY: &str = "shared-by-default";
/// The ConfigMaps in `kube-system` that workers read themselves. They get copies of all others.
pub const OWN_CONFIG_MAPS: [&str; 4] = [RECORD, settings::NAME, plan::POOL, acme::CHALLENGES];
/// The namespace in which workers find copies of Secrets and ConfigMaps.
pub const COPIES: &str = "kube-rudder-ingress";

pub fn is_server(node: &Node) -> bool {
    node.label(SERVER_LABEL).is_some()
}

pub fn is_chosen(node: &Node) -> bool {
    node.label(NODE_LABEL).map_or(is_server(node), |value| value != "false")
}

/// The ports that the node's proxy listens on.
pub fn open_ports(node: &Node) -> impl Iterator<Item = u16> {
    node.annotation(NODE_PORTS).unwrap_or_default().split(',').filter_map(|port| port.parse().ok())
}

/// The addresses at which the node's proxy serves the node ports of Gateways.
pub fn node_port_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let internal = node.status.addresses.iter().filter(|it| it.type_ == NodeAddressType::InternalIP);
    internal.filter_map(|it| it.address.parse().ok())
}

/// The name of a certificate's copy.
pub fn copy_name(secret: &Key) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, secret.to_string().as_bytes());
    hex::encode(digest)
}

/// The name of the copy of another Secret, or of a ConfigMap.
pub fn data_copy_name(key: &Key) -> String {
    format!("data-{}", copy_name(key))
}

/// A task that ends when this is dropped.
struct Task(AbortHandle);

impl Task {
    fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(host::task::spawn(future).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An informer with a subscription that wakes its user. All waits may be cancelled.
pub struct Watched<K: ?Sized> {
    pub cache: Informer<K>,
    changes: Subscription<K>,
}

impl<K: BuiltIn> Watched<K> {
    pub async fn selected(client: &Client, selection: Selection) -> Self {
        Self::new(Informer::start(client.clone(), selection)).await
    }
}

impl<K: Cached + ?Sized> Watched<K> {
    pub async fn new(cache: Informer<K>) -> Self {
        cache.synced().await;
        let mut changes = cache.subscribe();
        while changes.try_recv().is_some() {}
        Self { cache, changes }
    }

    /// Waits for a change, and returns all that have arrived.
    pub async fn changes(&mut self) -> Vec<Delta<K>> {
        let first = self.changes.recv().await;
        std::iter::once(first).chain(std::iter::from_fn(|| self.changes.try_recv())).collect()
    }

    /// Waits for a change of an object that is or was relevant.
    pub(crate) async fn changed_where(&mut self, is_relevant: impl Fn(&K) -> bool) {
        while !self.changes().await.iter().flat_map(Delta::states).any(&is_relevant) {}
    }

    /// Waits for a change other than an update that leaves the object the same.
    pub(crate) async fn changed_unless(&mut self, is_same: impl Fn(&K, &K) -> bool) {
        let matters = |delta: &Delta<K>| !matches!(delta.states().collect::<Vec<_>>()[..], [a, b] if is_same(a, b));
        while !self.changes().await.iter().any(matters) {}
    }

    pub async fn changed(&mut self) {
        self.changes().await;
    }
}

/// The objects that ask for a proxy. They are always watched.
pub struct Objects {
    pub ingresses: Ingresses,
    pub gateways: Gateways,
}

pub struct Changes {
    /// Those that are or were ours, each with whether the change may give another plan.
    pub ingresses: BTreeMap<Key, bool>,
    pub gateways: gateways::Changed,
}

impl Objects {
    /// Returns when all are loaded. `reader` reads the Gateway API's objects.
    pub async fn new(client: &Client, reader: &Client) -> Self {
        let (ingresses, gateways) = tokio::join!(Ingresses::new(client), Gateways::new(reader));
        Self { ingresses, gateways }
    }

    /// Whether an Ingress or a Gateway of ours exists.
    pub fn is_used(&self) -> bool {
        !self.ingresses.ours.is_empty() || self.gateways.objects.is_used()
    }

    /// Waits for a change that may give another plan, or, if `includes_status`, for any of an Ingress.
    pub async fn changed(&mut self, includes_status: bool) {
        tokio::select! {
            () = self.ingresses.changed(includes_status) => {}
            () = self.gateways.changed() => {}
        }
    }

    /// Returns the changes since the last call. They must be passed to [`Sources::plan`], if there are sources.
    pub fn take_changes(&mut self) -> Changes {
        Changes { ingresses: self.ingresses.take_changes(), gateways: std::mem::take(&mut self.gateways.changed) }
    }
}
