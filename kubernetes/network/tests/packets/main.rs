//! Sends real packets through the kernel's packet filter, between network namespaces that the tests create.
//!
//! They need root: `cargo test -p network --features packets --test packets`.

mod api;
mod balancer;
mod dns;
mod firewall;
mod host;
mod node;
mod policies;
mod routes;
mod services;
mod world;
