//! Real packets through the real packet filter, between hosts of the test's own.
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
