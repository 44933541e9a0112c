//! The network of one node: pod network, service proxy, cluster DNS, NetworkPolicies and load balancer addresses.
//!
//! | module | entry point | upstream counterpart | informers |
//! |---|---|---|---|
//! | `node` | [`run_node_network`] | a CNI provider such as flannel | Nodes, Services, this node's pods |
//! | [`services`] | [`services::run`] | kube-proxy | Services, EndpointSlices, this Node |
//! | [`dns`] | [`dns::run`] | CoreDNS | Services, EndpointSlices, Namespaces |
//! | [`policies`] | [`policies::run`] | a network policy agent | NetworkPolicies, pods, Namespaces, Nodes |
//! | [`balancer`] | [`balancer::run`], [`balancer::announce`] | the cloud provider's service controller, or MetalLB | Services, EndpointSlices, Nodes |
//! | [`reachability`] | [`reachability::Reachability::run`] | none | Nodes, EndpointSlices |
//!
//! `node` drives `pod_network` (the CNI configuration and masquerading), `routes` (to other nodes: direct, VXLAN or
//! WireGuard), `host_ports`, `perimeter` (what others may reach) and `firewall`. [`floating`] holds and announces an
//! address that moves between machines, and [`api_connections`] frees pods from a lost API server. `remove` undoes
//! everything.
//! [`replicas`] guards the ports of replicated volumes. [`inspect`] reads the host's routes and firewall for `rudder doctor`.
//!
//! Imports point down this list:
//!
//! ```text
//! remove, inspect
//! node
//! firewall, perimeter, balancer
//! replicas
//! services, dns, policies, routes, host_ports, floating, api_connections
//! pod_network, reachability
//! objects (accessors for API objects), settings (ConfigMaps), budget (limits for each namespace)
//! kernel (nftables, ip, iptables, conntrack, netlink, sysctls), http, retry
//! error
//! ```
//!
//! Invariants:
//! - Rules are in nftables tables of our own. The exception is two iptables chains where a firewall drops by default.
//! - What a table holds is a pure function of the cluster's objects. A change of them is one transaction.
//! - Kernel state is checked every second, without starting a program unless something changed, and restored.
//! - Rules depend only on the last state of each object, so an informer's deltas may be merged.
//! - A change of an endpoint or a pod costs work only for the Services and policies that it concerns.

pub mod api_connections;
pub mod balancer;
mod budget;
pub mod dns;
mod error;
mod firewall;
pub mod floating;
mod host_ports;
mod http;
pub mod inspect;
mod kernel;
mod node;
mod objects;
mod perimeter;
mod pod_network;
pub mod policies;
pub mod reachability;
mod remove;
pub mod replicas;
mod retry;
mod routes;
pub mod services;
mod settings;

pub use error::Error;
pub use node::{NodeNetwork, run_node_network};
pub use pod_network::{PodNetwork, advertisements::keep_router_advertisements};
pub use remove::{remove_all, remove_pod_network, remove_policies};
pub use routes::{WireGuardKey, check_wireguard};
