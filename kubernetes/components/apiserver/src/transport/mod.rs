//! Byte streams to other programs: TCP, TLS and gRPC sockets, directly or through the egress selector's proxies.

pub mod dial;
pub mod egress;
pub mod grpc_socket;
mod identity;
mod peer;
pub mod tunnels;

pub use self::{
    egress::{Egress, Network},
    identity::Identity,
    peer::Peer,
};
