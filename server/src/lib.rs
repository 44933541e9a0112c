//! One member of an etcd-compatible cluster. `main.rs` makes the command `pintle` of it.
//!
//! ```text
//! flags.rs, config_file.rs, gates.rs,
//! config.rs                                    what the command line means
//! tuning.rs                                    flags that change how, and not what
//! logging/, metrics/, rpc_count.rs,
//! tracing_export.rs, operation_spans.rs        what the process tells
//! bootstrap.rs                                 the data directory, and whose it is
//! discovery/, join.rs                          who the other members are: of a new cluster, of one that runs
//! member.rs                                    store, Raft node and services put together
//! start.rs                                     a member's life as a process; the end in order
//! embedded.rs                                  calls of the program that the member is a part of
//! workers.rs                                   how many of the process's threads work
//! listen.rs, tls/, guard/                      ports, Unix sockets, TLS, and clients that do harm
//! serve.rs, origin.rs, grpc.rs, methods.rs,
//! gzip.rs, http.rs, plain.rs                   listeners, gRPC and HTTP on one port
//! admit.rs, checks.rs, quota.rs, context.rs    before a request; what all services share
//! auth/                                        who makes a request, and what it may do; the Auth service
//! kv.rs, watch/, lease/, maintenance.rs,
//! cluster.rs, concurrency/                     the services
//! gateway/, access.rs, debug_vars.rs           the services in JSON; who may use HTTP; the process's variables
//! web_pages.rs                                 which web pages are served
//! console/                                     a web page about the cluster
//! snapshot/                                    backups as files of etcd's
//! backup/                                      backups in a directory, while the member runs
//! takeover.rs                                  a member that is started on etcd's data
//! observer.rs                                  what the store tells watch, lease and auth
//! peer_http.rs                                 questions to other members outside Raft
//! compactor.rs                                 compaction that goes by itself
//! upkeep.rs                                    a managed member bounds its history, log and files by size
//! version/                                     the cluster's version, downgrades
//! corruption/                                  whether all members hold the same data
//! ```
//!
//! `http2/` and `offline/` are crates of their own: HTTP/2, which the load generator uses, too, and what works on files
//! without a member, for `pintlectl`.
//!
//! Invariants: a refusal is an answer, a failure of this node's disk stops the process; nothing here knows RocksDB or
//! openraft.

// Futures of futures: what a call may wait for is deep.
#![recursion_limit = "256"]

mod access;
mod admit;
mod auth;
mod backup;
pub mod bootstrap;
mod checks;
mod cluster;
mod compactor;
mod concurrency;
pub mod config;
pub mod config_file;
mod console;
mod context;
mod corruption;
mod debug_vars;
mod discovery;
pub mod embedded;
pub mod flags;
#[cfg(fuzzing)]
pub mod fuzzing;
mod gates;
mod gateway;
mod grpc;
mod guard;
mod gzip;
mod http;
mod join;
mod json_response;
mod kv;
mod lease;
mod listen;
pub mod logging;
mod maintenance;
pub mod member;
mod methods;
mod metrics;
mod observer;
mod operation_spans;
mod origin;
mod peer_http;
mod plain;
mod quota;
mod rpc_count;
mod serve;
mod snapshot;
pub mod start;
mod streaming;
mod takeover;
mod tls;
mod tracing_export;
mod tuning;
mod turned_away;
mod unary;
mod upkeep;
mod version;
mod watch;
mod web_pages;
pub mod workers;

pub use offline::identity;
use offline::urls;

/// The release of etcd whose behaviour this is.
pub const ETCD_VERSION: &str = "3.7.1";
pub(crate) const ETCD_STORAGE_VERSION: &str = "3.7.0";
