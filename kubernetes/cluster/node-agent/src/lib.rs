//! What runs on every machine of a cluster, and how a worker joins and finds its servers.
//!
//! | module | job |
//! |---|---|
//! | [`removal`] | takes the node's pods and network off the machine |
//! | [`join`] | a worker's token, the discovery of the authority, and its first certificate |
//! | [`machine`] | which machine the data directory belongs to |
//! | [`node`] | starts the kubelet, the pod network, the proxy, policies, DNS and Ingress |
//! | [`balancer`] | a worker's choice of API server |
//! | [`version`] | how a server learns a worker's version |
//! | [`keys`] | a node's part in the rotation of keys |
//! | [`built_ins`], [`wireguard`] | follow `--disable` and `--wireguard` in `cluster-info` |
//! | [`vxlan`] | the default of `--vxlan`, which is on in a cloud |
//! | [`containerd`], [`images`] | the container runtime, its registries and pause image; image archives |
//! | [`volumes`] | backs up, restores and discards the directories of volumes, as a server asks |
//! | `replicas` | runs DRBD for the node's copies of replicated volumes |

pub mod balancer;
mod built_ins;
mod compressed;
pub mod containerd;
pub mod images;
pub mod join;
pub mod keys;
pub mod machine;
pub mod node;
pub mod removal;
mod replicas;
pub mod version;
pub mod volumes;
pub mod vxlan;
pub mod wireguard;
