//! Sends real packets through the kernel's packet filter, between network namespaces that the tests create.
//!
//! They need root: `cargo test -p network --test packets`.

mod advertisements;
mod api_connections;
mod balancer;
mod dns;
mod firewall;
mod floating;
mod forgery;
mod host;
mod node;
mod perimeter;
mod policies;
mod pool;
mod reachability;
mod routes;
mod services;
mod wireguard;
mod world;
