//! Services, cluster DNS and the pod network of one node.
//!
//! [`node_network`] keeps the pod network of a node: the CNI configuration, masquerade, host ports, openings in the
//! host's firewall and routes to other nodes. [`pods`] and [`routes`] are parts of it, for use on their own.
//! [`services`] has each node send what comes for a service to one of its endpoints.
//! [`dns`] answers for the names of services and pods, and passes other questions on.
//! [`policies`] lets pods meet only whom NetworkPolicies let them meet.
//! [`load_balancers`] gives services the nodes' addresses.
//!
//! Invariants:
//! - Rules are in nftables tables of our own. The exception is two iptables chains where a firewall drops by default.
//! - What a table holds is a pure function of the cluster's objects; it reaches the kernel in one atomic batch.
//! - Kernel state is checked every second, without starting a program unless something changed, and restored.

pub mod balancer;
pub mod dns;
mod error;
mod firewall;
mod host_ports;
mod http;
mod kernel;
mod node;
mod pod_network;
pub mod policies;
mod remove;
mod retry;
mod routes;
pub mod services;

pub use balancer::load_balancers;
pub use dns::dns;
pub use error::Error;
pub use ipnet::IpNet;
pub use node::{NodeNetwork, node_network};
pub use pod_network::{Configuration, PodNetwork, pods};
pub use policies::policies;
pub use remove::remove_all;
pub use routes::routes;
pub use services::services;
