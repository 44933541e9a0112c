//! HTTP/2 (RFC 9113) as gRPC uses it.
//!
//! | module | holds |
//! |---|---|
//! | [`frame`], [`hpack`] | heads of frames, compressed headers |
//! | [`message`] | gRPC's messages in a body |
//! | [`server`] | a server's connection: one task, which carries out what it can where it is |
//! | [`client`] | a client's connection without the socket, which costs a fraction of what a server does |
//!
//! Invariant: what comes in pieces means the same however it is cut.

pub mod client;
pub mod frame;
mod hpack;
mod huffman;
pub mod message;
pub mod server;

/// What a client sends first (section 3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
