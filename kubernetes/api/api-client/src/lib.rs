//! A client of the Kubernetes API for controllers, scheduler, kubelet and network.
//!
//! This program is `examples/config_map.rs`. It needs a server, so `tests/client/example.rs` runs it, and rustdoc does
//! not.
//!
//! ```no_run
#![doc = include_str!("../examples/config_map.rs")]
//! ```
//!
//! | need | built-in kinds, typed by `api-types` | any resource, as JSON |
//! |---|---|---|
//! | requests | [`Client::api`] | the methods of [`Client`], with a [`Resource`] |
//! | a cache that follows the server | [`Client::informer`] | [`Cache`] |
//! | events | [`EventRecorder::record`] | [`EventRecorder::event`] |
//!
//! Both caches are filled by `client/reflector.rs`. [`Queue`] is the work queue with backoff, [`LeaderLease`] the
//! leader election, and [`Kubeconfig`] and [`ClientConfig`] make connections. [`metrics`] has what the components'
//! metrics pages share, and [`progress`] what their health checks share.

mod api;
mod cache;
mod client;
mod connect;
mod diff;
mod envelope;
mod error;
mod events;
mod key;
mod kubeconfig;
mod leader;
pub mod metrics;
pub mod progress;
mod queue;
pub mod resource;
mod tls;
mod token;
mod transport;
mod turns;
mod watcher;

pub use api::Api;
pub use cache::{Cache, Change};
pub use client::informer::{Cached, Delta, Informer, Subscription};
pub use client::{Client, DeleteOptions, List, Patch, Selection};
pub use connect::ClientConfig;
pub use error::{BoxError, Error};
pub use events::{EventRecorder, Kind};
pub use key::Key;
pub use kubeconfig::{Context, ExecPlugin, Kubeconfig, User};
pub use leader::{LeaderLease, LeaseLost, LeaseTimings, Term, unique_identity};
pub use queue::Queue;
pub use resource::Resource;
pub use tls::Trust;
pub use token::Token;
pub use transport::{Body, Service, body};
pub use watcher::{WatchEvent, Watcher};
