//! The Kubernetes API server: it turns HTTP requests into transactions and watches on the store.
//!
//! Invariants: only this crate accesses the store, and only through etcd's API. An upstream kube-apiserver can read
//! everything that it stores.

pub mod admission;
mod aggregation;
#[cfg(test)]
mod answering;
pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod bootstrap;
mod cache;
mod catalog;
mod config;
mod connect;
mod custom;
mod egress;
mod flow;
mod http;
mod inside;
mod listener;
mod locate;
#[cfg(test)]
mod memory;
mod metrics;
mod mirror;
mod node_index;
mod plugin;
mod read;
mod registry;
mod remote;
mod request;
mod reviewer;
mod rules;
mod selection;
mod server;
mod status;
pub mod storage;
mod subresources;
mod tls;
mod upkeep;
mod view;
mod watch;
mod write;

pub use self::http::{cors::Origins, root::VERSION};
pub use admission::{Admission, Attributes};
pub use authentication::Authenticator;
pub use authorization::{Action, Authorizer};
pub use config::{
    AuthorizationMode, AuthorizationWebhook, Config, FrontProxy, Identity, Limits, ServiceAccounts, TokenWebhook,
};
pub use egress::{Egress, Network};
pub use locate::Route;
pub use remote::Peer;
pub use request::{PeerAddress, PeerCertificates, RequestInfo, User, Verb};
pub use server::{Error, Handle, Service, start};
pub use status::{Cause, Status, qualified};
pub use view::{Change, Served, View};
