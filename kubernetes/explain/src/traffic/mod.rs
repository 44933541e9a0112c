//! The way of a request to a pod.
//!
//! | module | job |
//! |---|---|
//! | `ingress` | classes, backends and certificates |
//! | `connection` | from one pod to a port of a Service |
//! | `policies` | the NetworkPolicies on that way |
//! | `service` | endpoints and load balancer addresses |

pub mod connection;
pub mod ingress;
mod policies;
pub mod service;
