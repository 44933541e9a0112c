//! Connections that outlive their HTTP request: exec, attach, port-forward, and whatever else is proxied to a node, a
//! pod or a service.
//!
//! Clients upgrade to SPDY/3.1 (older kubectl) or to WebSocket (newer ones); kubelets and container runtimes know
//! SPDY. [`forward`] passes on what both sides speak, and translates the rest.

mod exec;
mod forward;
mod messages;
mod relay;
mod spdy;
mod tunnel;
mod websocket;

pub use forward::{Body, BoxError, forward};
pub use messages::{Framing, as_messages};
pub use websocket::{is_asked as wants_websocket, protocols as websocket_protocols};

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
