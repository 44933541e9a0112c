//! The way of a request to a pod.
//!
//! | module | job |
//! |---|---|
//! | `ingress` | classes, backends and certificates |
//! | `route` | the backends of Gateway API routes |
//! | `request` | a URL that the user has named |
//! | `connection` | from one pod to a port of a Service |
//! | `headless` | ports of a headless Service, which no proxy maps |
//! | `policies` | the NetworkPolicies on that way |
//! | `service` | endpoints and load balancer addresses |
//! | `elsewhere` | pods and Services that are in another namespace than expected |
//! | `alias` | ExternalName Services |
//! | `listening`, `probe` | whether the endpoints accept connections; connections through the API server |
//! | `protocol` | TCP ports whose pods declare another protocol |
//! | `links` | connections from one node to the pods of another |

mod alias;
pub mod connection;
mod elsewhere;
mod headless;
pub mod ingress;
mod links;
mod listening;
mod policies;
pub mod probe;
mod protocol;
pub mod request;
pub mod route;
pub mod service;
