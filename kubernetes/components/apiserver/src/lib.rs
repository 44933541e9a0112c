//! The Kubernetes API server: it turns HTTP requests into transactions and watches on the store.
//!
//! Invariants: only this crate accesses the store, and only through etcd's API. An upstream kube-apiserver can read
//! everything that it stores. Objects are JSON, so built-in and custom resources take the same path.
//!
//! A module imports only from modules further down this table. `tests/layers.rs` checks that.
//!
//! | module | what it is |
//! |---|---|
//! | `server` | [`start`] and [`Handle`]: startup, the listener, shutdown |
//! | `post_start` | controllers that run in the server: CRDs, APIServices, the `kubernetes` Service, compaction |
//! | `http` | the handler chain, routing, encodings, discovery, subresources |
//! | `flow_control` | API Priority and Fairness |
//! | `registry` | create, update, delete, list and watch, with a strategy for each resource in `strategies/` |
//! | `bootstrap` | the default objects of a cluster |
//! | `admission` | admission plugins, webhooks and policies |
//! | `authorization` | RBAC, Node, ABAC and webhook authorizers; impersonation |
//! | `authentication` | certificates, tokens and service accounts |
//! | `audit` | the audit policy and backends |
//! | `catalog` | the served resources, built-in and custom |
//! | `storage` | keys, transactions, paginated lists, store watches and encryption at rest |
//! | `outbound` | clients for webhooks and aggregated API servers; the service resolver |
//! | `testing` | test doubles |
//! | `loopback` | [`View`], the loopback client's interface, and informer caches on top of it |
//! | `config` | [`Config`] |
//! | `transport` | outgoing TCP, TLS and gRPC connections; the egress selector |
//! | `config_file` | reading and reloading configuration files |
//! | `budget` | the account of bytes, and threads for costly requests |
//! | `metrics` | the Prometheus metrics |
//! | `api` | [`Status`], [`User`], [`RequestInfo`], [`Attributes`] |

mod admission;
mod api;
pub mod audit;
mod authentication;
pub mod authorization;
mod bootstrap;
mod budget;
mod catalog;
mod config;
mod config_file;
mod flow_control;
mod http;
mod loopback;
mod metrics;
mod outbound;
mod post_start;
mod registry;
mod server;
pub mod storage;
#[cfg(test)]
mod testing;
mod transport;

pub use self::http::virtual_host::{VirtualHost, VirtualHostSlot};
pub use admission::Admission;
pub use api::{Attributes, Cause, PeerCertificates, RequestInfo, Status, User, VERSION, Verb};
pub use authentication::Authenticator;
pub use authorization::{Action, Authorizer};
pub use config::{
    AuthorizationMode, AuthorizationWebhook, Config, FrontProxy, Limits, Origins, Route, ServiceAccounts, TokenWebhook,
};
pub use loopback::{Change, Served, View};
pub use registry::{servers::Servers, space::StoreSpace};
pub use server::{Error, Handle, Service, StoreAccess, start};
pub use storage::Fence;
pub use transport::{Egress, Identity, Network, Peer};
