//! A client of the Kubernetes API for the parts of the cluster: requests, caches fed by watches, work queues, events
//! and leader leases. Objects are documents ([`schema::Object`]); a [`Resource`] says where they stand.

mod cache;
mod client;
mod error;
mod events;
mod follow;
mod kubeconfig;
mod leader;
mod queue;
pub mod resource;

pub use cache::{Cache, Caches, Change, Index, Key};
pub use client::{
    Body, Client, DeleteOptions, List, Patch, Selection, Service, Token, Trust, WatchEvent, Watcher, body,
};
pub use error::{BoxError, Error};
pub use events::{EventRecorder, Kind};
pub use kubeconfig::{Kubeconfig, User};
pub use leader::LeaderLease;
pub use queue::Queue;
pub use resource::Resource;
