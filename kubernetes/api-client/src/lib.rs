//! A client of the Kubernetes API for the parts of the cluster: requests, caches fed by watches, work queues, events
//! and leader leases. Objects are documents ([`schema::Object`]); a [`Resource`] says where they stand.

mod cache;
mod client;
mod connect;
mod error;
mod events;
mod follow;
mod kubeconfig;
mod leader;
mod queue;
pub mod resource;
mod tls;
mod token;
mod watcher;

pub use cache::{Cache, Caches, Change, Index, Key};
pub use client::{Body, Client, DeleteOptions, List, Patch, Selection, Service, Trust, body};
pub use connect::ClientConfig;
pub use error::{BoxError, Error};
pub use events::{EventRecorder, Kind};
pub use kubeconfig::{Kubeconfig, User};
pub use leader::{LeaderLease, LeaseTimings, unique_identity};
pub use queue::Queue;
pub use resource::Resource;
pub use token::Token;
pub use watcher::{WatchEvent, Watcher};
