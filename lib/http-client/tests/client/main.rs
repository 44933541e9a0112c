//! The client against scripted servers on loopback.

mod connections;
mod mock;
mod proxies;
mod redirects;
mod responses;
