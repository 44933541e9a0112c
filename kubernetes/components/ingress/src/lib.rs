//! The built-in Ingress and Gateway API controller, and its proxy.
//!
//! | module | runs in | job |
//! |---|---|---|
//! | [`controller`] | one server at a time | the classes, status, events, the owners of hosts, Services, ACME orders, workers' access |
//! | [`node`] | `rudder` on every node | starts, feeds and ends the node's proxy process; resolves endpoints |
//! | `migration` | `rudder why` | the warnings that another controller's Ingresses would get |
//! | [`process`] | `rudder-ingress` | the ports, the control socket and the handover to a newer program |
//! | `proxy` | `rudder-ingress` | TLS, routing, filters and forwarding. It knows nothing of Kubernetes |
//! | `objects`, `plan` | controller and nodes | the informers; the pure function from their objects to a `config` |
//! | `config`, `path`, `pattern`, `certificate` | all | the one route table; the form in which paths are compared; regular expressions; PEM |
//!
//! Imports point down this table, except that `plan` asks `proxy` which password hashes it can check.
//!
//! Invariants:
//! - Without an Ingress or a Gateway of ours there is no process, no open port and no cache of Secrets.
//! - An object that is not loaded yet is never taken for missing, and a restriction that cannot be honoured gives 503.
//! - The proxy process has no credentials and no privileges, and outlives `rudder` with its last configuration.
//! - With `isolate-namespaces`, a host on ports 80 and 443 belongs to one namespace. No other namespace gets its
//!   requests or its certificate unless the owner shares it.
//! - A request's path is forwarded byte for byte unless a route rewrites it, and its framing is always written anew.

mod certificate;
mod config;
pub mod controller;
mod migration;
pub mod node;
mod objects;
mod path;
mod pattern;
mod plan;
pub mod process;
mod proxy;

pub use migration::check_migration;
pub use plan::{
    acme::automatic_certificate,
    ingress::{backend_port, unhonoured_annotations},
};

/// The ports for HTTP and HTTPS.
const PORTS: [u16; 2] = [80, 443];
