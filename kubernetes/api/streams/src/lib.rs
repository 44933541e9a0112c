//! Proxying and streaming connections: exec, attach, port-forward, and other requests to a node, pod or service.
//!
//! Clients upgrade to SPDY/3.1 (older kubectl) or WebSocket (newer kubectl), while kubelets and container runtimes
//! speak SPDY. [`forward`] relays protocols that both sides support and translates the others.

mod backend;
mod body;
mod exec;
mod forward;
mod messages;
mod meter;
mod relay;
mod spdy;
mod tunnel;
mod websocket;

pub use body::{Body, BoxError};
pub use forward::forward;
pub use messages::{Framing, as_messages};
pub use meter::MessageMemory;
pub use websocket::{is_requested as wants_websocket, protocols as websocket_protocols};

/// The header in which the API server tells the kubelet the UID of a stream's pod. Other kubelets ignore it.
pub const POD_UID_HEADER: &str = "rudder-pod-uid";

/// The streams of an exec or attach request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

#[cfg(test)]
mod tests;
